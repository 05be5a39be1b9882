//! Tests that the forecast of observe mode accounts for calls that would fail their batch.

use tonic::Code;

use crate::support::{
    scripted::{BY_KEY, BY_POSITION, GET, Server, echo, keys, plan},
    until,
};

#[tokio::test]
#[ignore = "slow"]
async fn failing_calls_reduce_the_saving() {
    let record = |id: &str, is_batch| match id.ends_with('0') {
        true => Err(Code::NotFound),
        false => echo(id, is_batch),
    };
    for (reply, failed) in [(BY_POSITION, 4), (BY_KEY, 0)] {
        let server = Server::of_each(record, |_| {}).await;
        let ferry = server.behind(&[GET, reply, "mode: observe"]).await;
        server.same(&ferry, "Get", &keys("k", 40)).await;
        until("all calls are forecast", async || {
            plan(&ferry).await["forecast"]["calls"] == 40
        })
        .await;
        let plan = plan(&ferry).await;
        assert_eq!(plan["failed_calls"], failed);
        let [forecast, unreduced] = [
            &plan["forecast"]["calls_saved"][0],
            &plan["observed"]["calls_saved"],
        ];
        assert_eq!(forecast.as_u64() < unreduced.as_u64(), failed > 0, "{plan}");
    }
}
