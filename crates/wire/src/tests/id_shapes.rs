//! Tests that a batch's id has the format of its callers' ids.

use std::collections::HashSet;

use fastrand::Rng;

use crate::IdShape;

const HEX: &str = "0123456789abcdef";
const UPPER_HEX: &str = "0123456789ABCDEF";
const DIGITS: &str = "0123456789";
const CROCKFORD: &str = "0123456789ABCDEFGHJKMNPQRSTVWXYZ";
const BASE32: &str = "abcdefghijklmnopqrstuvwxyz234567";
const BASE58: &str = "123456789ABCDEFGHJKLMNPQRSTUVWXYZabcdefghijkmnopqrstuvwxyz";
const BASE64: &str = "ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/";

fn fresh(ids: &[impl AsRef<str>], seed: u64, resend: Option<u64>) -> String {
    let ids: Vec<_> = ids.iter().map(|id| id.as_ref().as_bytes()).collect();
    String::from_utf8(IdShape::of(&ids).id(seed, resend)).unwrap()
}

/// Returns whether `id` matches `pattern`, in which each `#` stands for a character of `alphabet`.
fn fits(id: &str, pattern: &str, alphabet: &str) -> bool {
    let fits = |(own, wanted)| own == wanted || wanted == '#' && alphabet.contains(own);
    id.len() == pattern.len() && id.chars().zip(pattern.chars()).all(fits)
}

#[test]
fn an_id_keeps_its_format() {
    for (pattern, alphabet) in [
        ("01HV8Z3Y5K################", CROCKFORD),
        ("########-####-4###-9###-############", HEX),
        ("018F3A2B-7C4D-7###-B###-############", UPPER_HEX),
        ("########-5e1f-11ef-8a3c-0242ac120002", HEX),
        ("############4###a###############", HEX),
        ("################", HEX),
        ("0x################################", HEX),
        ("req_######################", BASE58),
        ("request########################", HEX),
        ("acme7-eu1-##########################", BASE32),
        ("#####################Q==", BASE64),
        ("1##################", DIGITS),
        ("1.################.1.3.57.1", HEX),
    ] {
        // Neither equal ids nor version 1 UUIDs show that their end is fixed, so a new id may
        // differ there.
        let format = pattern.replace("5e1f-11ef-8a3c-0242ac120002", "####-1###-8###-############");
        let format = format.replace("57", "5#");
        for seed in 0..200 {
            let mut rng = Rng::with_seed(seed);
            let letters: Vec<_> = alphabet.chars().collect();
            let mut draw = |letter| match letter {
                '#' => letters[rng.usize(..letters.len())],
                fixed => fixed,
            };
            let ids: Vec<String> = (0..20)
                .map(|_| pattern.chars().map(&mut draw).collect())
                .collect();
            for ids in [&ids[..2], &ids[..], &[ids[0].clone(), ids[0].clone()]] {
                let [first, resent] = [None, Some(!seed)].map(|resend| fresh(ids, seed, resend));
                assert_ne!(first, resent);
                for id in [first, resent] {
                    assert!(fits(&id, &format, alphabet), "{ids:?}: {id}");
                    assert!(!ids.contains(&id));
                }
            }
        }
    }
}

#[test]
fn short_ids_give_a_uuid_or_a_long_number() {
    let long = "a1".repeat(100);
    for ids in [
        &["c1", "c2"][..],
        &["order-000017", "order-000018"],
        &["9f86d081", "2c26b46b"],
        &["", ""],
        &["7", "seven"],
        &[&long],
        &[],
    ] {
        let id = fresh(ids, 1, None);
        assert!(
            fits(&id, "########-####-4###-8###-############", HEX),
            "{id}"
        );
    }
    for ids in [["9", "10"], ["-5", "1798669183000"]] {
        let id = fresh(&ids, 1, None);
        assert!(fits(&id, "1#################", DIGITS), "{id}");
    }
}

#[test]
fn a_number_fits_its_callers_type() {
    for seed in 0..200 {
        for id in [i64::MAX, i64::MIN] {
            let id = fresh(&[id.to_string()], seed, None);
            assert!(id.parse::<i64>().is_ok(), "{id}");
        }
        let id = fresh(&[u64::MAX.to_string()], seed, None);
        assert!(id.parse::<u64>().is_ok(), "{id}");
    }
}

#[test]
fn two_callers_show_enough_of_base62() {
    let id = fresh(&["req_aX3aX3kR5kR5", "req_aR3kX5aR3kX5"], 1, None);
    assert!(fits(&id, "req_a###########", BASE58), "{id}");
}

#[test]
fn one_odd_id_does_not_decide() {
    let ids = [
        "an-id-of-another-client",
        "B7AD6B7169203331",
        "00F067AA0BA902B7",
    ];
    let id = fresh(&ids, 1, None);
    assert!(fits(&id, "################", UPPER_HEX), "{id}");
}

#[test]
#[ignore = "slow"]
fn ids_do_not_repeat() {
    for ids in [["1", "2"], ["a", "b"], ["01HV8Z3Y5KQ4T7W2M9XBCDEF01"; 2]] {
        let all: HashSet<_> = (0..20_000).map(|seed| fresh(&ids, seed, None)).collect();
        assert_eq!(all.len(), 20_000);
    }
}
