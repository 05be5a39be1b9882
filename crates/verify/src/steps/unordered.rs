//! Finds the lists in replies whose order varies between direct calls, as the values of a hash map
//! do. The later comparisons ignore the order of these lists.

use std::{collections::BTreeSet, time::Duration};

use anyhow::Result;
use ferry_draft::Effect;
use tokio::time::Instant;

use crate::{
    samples::{Sample, Samples},
    trials::{answers::Answers, evidence, server::Server},
};

/// The most times that a call is made. Go's maps return two values in the other order one time in
/// eight, which this many calls miss about once in 5,000 runs.
const REPEATS: usize = 64;
/// The time after which a slow method is no longer repeated.
const MAX_TIME: Duration = Duration::from_secs(10);

/// Returns the most records that [`find_lists`] writes.
pub(crate) fn max_records(samples: &Samples) -> usize {
    let selectors = BTreeSet::from_iter(samples.all().map(|sample| &sample.selector));
    REPEATS
        * selectors
            .iter()
            .map(|selector| evidence::records_per_call(samples, selector))
            .sum::<usize>()
}

/// Repeats the samples whose direct `answers` have lists. Returns the full field names of the lists
/// whose order varied.
pub(crate) async fn find_lists(
    server: &Server,
    samples: &Samples,
    answers: &Answers,
) -> Result<BTreeSet<String>> {
    let mut repeatable = Vec::from_iter(
        samples
            .all()
            .filter(|sample| sample.effect == Effect::Read || !sample.needs.is_empty()),
    );
    repeatable.sort_by_key(|sample| sample.effect != Effect::Read);
    let mut tried = BTreeSet::new();
    let mut written = BTreeSet::new();
    let mut found = BTreeSet::new();
    for sample in repeatable {
        let Some(Ok(answer)) = answers.get(&sample.line) else {
            continue;
        };
        let lists = BTreeSet::from_iter(answer.lists().into_keys());
        if !lists.is_subset(&tried)
            && (sample.effect == Effect::Read || written.insert(&sample.selector))
        {
            tried.extend(lists);
            found.extend(reordered(server, samples, sample).await?);
        }
    }
    Ok(found)
}

async fn reordered(
    server: &Server,
    samples: &Samples,
    sample: &Sample,
) -> Result<BTreeSet<String>> {
    let mut kept = None;
    let mut call = async || {
        let mut run = match kept.take() {
            Some(run) => run,
            None => server.fresh_run_for(sample, samples).await?,
        };
        let answer = server.run(sample, &mut run).await?;
        let lists = answer.map(|answer| answer.masked(&run).lists());
        if sample.effect == Effect::Read {
            kept = Some(run);
        }
        Ok(lists.unwrap_or_default())
    };
    let began = Instant::now();
    let first = server.with_retries(&mut call).await?;
    let mut found = BTreeSet::new();
    for _ in 1..REPEATS {
        if found.len() == first.len() || began.elapsed() > MAX_TIME {
            break;
        }
        for (field, lists) in server.with_retries(&mut call).await? {
            let mut pairs = lists.iter().zip(first.get(&field).into_iter().flatten());
            if pairs.any(|(one, other)| one != other && sorted(one) == sorted(other)) {
                found.insert(field);
            }
        }
    }
    Ok(found)
}

fn sorted(list: &[String]) -> Vec<&String> {
    let mut list = Vec::from_iter(list);
    list.sort();
    list
}
