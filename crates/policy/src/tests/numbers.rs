//! Property tests for lists of numbers, call ids and columns in a map. Each batched call must get
//! the reply that a direct call would get.

use proptest::{
    collection::{btree_set, vec},
    prelude::*,
};
use prost_reflect::{DynamicMessage, MapKey};

use crate::tests::batches::{Batched, at};

fn numbers(message: &DynamicMessage, list: &str) -> Vec<i64> {
    at(message, list)
        .as_list()
        .unwrap()
        .iter()
        .map(|it| it.as_i64().unwrap())
        .collect()
}

fn count(id: i64) -> i64 {
    id.rem_euclid(3)
}

fn each(ids: &[i64], text: impl Fn(i64) -> String) -> String {
    ids.iter().map(|id| text(*id) + " ").collect()
}

fn id() -> impl Strategy<Value = i64> {
    prop_oneof![-4..4_i64, any::<i64>()]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(32))]

    #[test]
    fn a_number_is_an_entry_and_a_result(ids in vec(id().prop_filter("is sent", |id| *id != 0), 2..9), in_map: bool) {
        let (call, by) = if in_map { ("Mapped", "{key: {.: key}}") } else { ("GetAll", "position") };
        let batched = Batched::of(&format!(
            "selector: store.Counts/Get, call: store.Counts/{call}, read: true, call_id: request_id, \
             batched_field: ids, lift: {{fields: {{id: ids}}}}, \
             reply: {{subresponse_field: counts, wrap: count, match: {by}}}"
        ));
        let calls: Vec<_> = ids.iter().map(|id| format!("id: {id} request_id: '{id}'")).collect();
        let part = |id| match in_map {
            true => format!("counts {{ key: {id} value: {} }}", count(id)),
            false => format!("counts: {}", count(id)),
        };
        let answers = batched.answers(&calls, |asked| vec![each(&numbers(asked, "ids"), part)]);
        let direct = ids.iter().map(|id| format!("count: {} request_id: '{id}'", count(*id)));
        prop_assert_eq!(answers, Vec::from_iter(direct.map(|it| batched.reply(&it))));
    }

    #[test]
    fn lists_of_numbers_join(lists in vec(btree_set(id(), 1..5), 2..6), by_key: bool) {
        let keys = match by_key {
            true => "Absent, read: true, reply: {subresponse_field: ids, match: {key: {.: .}}, missing: empty}",
            false => "GetAll, reply: {subresponse_field: counts}",
        };
        let batched = Batched::of(&format!("selector: store.Counts/{keys}, batched_field: ids, call_id: request_id"));
        let server = |asked: &DynamicMessage| {
            let mut ids = numbers(asked, "ids");
            if by_key {
                ids.retain(|id| id % 2 == 0);
                ids.sort_unstable();
            }
            let part = |id| if by_key { format!("ids: {id}") } else { format!("counts: {}", count(id)) };
            each(&ids, part) + &format!("request_id: {:?}", at(asked, "request_id").as_str().unwrap())
        };
        let call = |(n, ids)| format!("ids: {:?} request_id: '{n}'", Vec::from_iter(ids));
        let calls: Vec<_> = lists.iter().enumerate().map(call).collect();
        let direct = Vec::from_iter(calls.iter().map(|it| batched.reply(&server(&batched.request(it)))));
        prop_assert_eq!(batched.answers(&calls, |asked| vec![server(asked)]), direct);
    }

    #[test]
    fn columns_in_a_map_join(lists in vec(vec(id(), 1..4), 2..6)) {
        let batched = Batched::of(
            "selector: store.Counts/Features, batched_field: entities, \
             columns: {values: [{field: entities.value.val}]}, \
             reply: {columns: {values: [{field: results.values}, {field: results.notes}]}}",
        );
        let column = |key: &str, ids: &[i64]| format!("entities {{ key: '{key}' value {{ val: {ids:?} }} }} ");
        prop_assert!(batched.piece(&(column("a", &[1]) + &column("b", &[1, 2]))).is_none());
        let server = |asked: &DynamicMessage| ["a", "b"].map(|key| {
            let map = at(asked, "entities");
            let ids = numbers(map.as_map().unwrap()[&MapKey::String(key.into())].as_message().unwrap(), "val");
            format!("results {{ {} }} ", each(&ids, |id| format!("values: {id} notes: '{key}{id}'")))
        }).concat();
        let call = |ids: &Vec<i64>| column("a", ids) + &column("b", &Vec::from_iter(ids.iter().map(|id| !id)));
        let calls: Vec<_> = lists.iter().map(call).collect();
        let direct = Vec::from_iter(calls.iter().map(|it| batched.reply(&server(&batched.request(it)))));
        prop_assert_eq!(batched.answers(&calls, |asked| vec![server(asked)]), direct);
    }
}
