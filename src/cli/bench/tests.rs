//! Tests how `ferry bench` turns its flags into a plan, and chooses among a target's addresses.

use super::*;

fn rate(sessions_per_sec: u32, arrivals: Arrivals) -> Option<Rate> {
    let sessions_per_sec = NonZeroU32::new(sessions_per_sec).unwrap();
    Some(Rate {
        sessions_per_sec,
        arrivals,
    })
}

#[test]
fn of_a_names_addresses_the_one_at_which_a_server_listens_is_called() {
    let server = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    // The socket reserves the port, but does not listen on it.
    let kept = ferry_base::transport::bind_tcp(([127, 0, 0, 1], 0).into()).unwrap();
    let (here, nowhere) = (server.local_addr().unwrap(), kept.local_addr().unwrap());
    for addresses in [[nowhere, here], [here, nowhere]] {
        assert_eq!(listening(&addresses), Some(here));
    }
    assert_eq!(listening(&[nowhere]), Some(nowhere));
}

#[test]
fn the_flags_make_a_plan_or_a_usage_error() {
    #[derive(clap::Parser)]
    struct Flags {
        #[command(flatten)]
        flags: CreateSession,
    }
    let plan = |flags: &str| {
        let line = ["bench"].into_iter().chain(flags.split_whitespace());
        <Flags as clap::Parser>::try_parse_from(line)
            .unwrap()
            .flags
            .plan()
    };
    let batch = plan("--form batch --count 10 --concurrency 2").unwrap();
    assert_eq!((batch.batch_size.get(), batch.connections.get()), (100, 2));
    let crowd = plan("--duration 1.5m --concurrency 5000").unwrap();
    assert_eq!((crowd.batch_size.get(), crowd.connections.get()), (1, 10));
    assert_eq!(crowd.duration, Some(Duration::from_secs(90)));
    let open = plan("--duration 1s --rate 5000").unwrap();
    assert_eq!(
        (open.concurrency.get(), open.rate),
        (10_000, rate(5_000, Arrivals::Poisson))
    );
    let even = plan("--count 9 --rate 5 --arrivals even --concurrency 3").unwrap();
    assert_eq!(
        (even.concurrency.get(), even.rate),
        (3, rate(5, Arrivals::Even))
    );
    for refused in [
        "--concurrency 5",
        "--count 5 --retry --duration 1s --rate 5",
        "--count 5 --batch-size 9",
        "--count 5 --retry",
    ] {
        assert!(plan(refused).unwrap_err().is::<Usage>(), "{refused}");
    }
}
