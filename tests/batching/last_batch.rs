//! Tests what `/plan` says about the last batch of a method.

use crate::support::scripted::{BY_KEY, GET, Server, echo, keys, plan};

#[tokio::test]
async fn the_plan_says_why_the_last_batch_left() {
    let server = Server::of_each(echo, |_| {}).await;
    let ferry = server.behind(&[GET, BY_KEY]).await;
    server.same(&ferry, "Get", &keys("k", 3)).await;
    let last = plan(&ferry).await["last_batch"].to_string();
    assert!(
        last.contains("limited by the calls that waited") && last.contains("the linger had passed"),
        "{last}"
    );
}
