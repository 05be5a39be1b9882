//! Tests batching for KServe inference. A model's calls may merge only if each input row yields one
//! output row of a fixed shape.

use serde_json::{Value, json};
use tonic::Code;

use crate::support::{
    root,
    scripted::{Answer, Server, why_not_merging},
    until,
};

const INFER: &str = "selector: inference.GRPCInferenceService/ModelInfer, read: true, batched_field: inputs, tensors: kserve";

fn tensor(values: &[usize], width: usize) -> Value {
    json!([{"name": "x", "datatype": "INT32", "shape": [values.len() / width, width], "contents": {"int_contents": values}}])
}

fn infer(_: &str, asked: &Value) -> Answer {
    let rows: Vec<usize> =
        serde_json::from_value(asked["inputs"][0]["contents"]["int_contents"].clone()).unwrap();
    let longest = rows.iter().map(|row| 1 + row % 3).max().unwrap();
    let outputs = match asked["model_name"].as_str().unwrap() {
        "ragged" => tensor(
            &Vec::from_iter(rows.iter().flat_map(|row| vec![*row; row % 3])),
            1,
        ),
        "padded" => tensor(
            &Vec::from_iter(rows.iter().flat_map(|row| vec![*row; longest])),
            longest,
        ),
        "sum" => tensor(&[rows.iter().sum()], 1),
        _ => tensor(&rows, 1),
    };
    Ok(json!({"outputs": outputs}))
}

#[tokio::test]
#[ignore = "slow"]
async fn each_model_has_its_own_breaker() {
    for seed in 0..2 {
        let mut rng = fastrand::Rng::with_seed(seed);
        let mut server = Server::start(&root().join("proto/kserve/inference.proto"), infer).await;
        server.descriptors.clear();
        let ferry = server
            .behind(&[INFER, "models: [ragged, padded, sum, plain]"])
            .await;
        let sequence = json!({"sequence_id": {"int64_param": 1}});
        let cases = [
            ("ragged", None),
            ("padded", None),
            ("sum", None),
            ("plain", None),
            ("plain", Some(sequence)),
        ];
        for (model, parameters) in cases {
            let mut calls = 0;
            for _ in 0..3 {
                let call = |_| json!({"model_name": model, "inputs": tensor(&[rng.usize(..999)], 1), "parameters": parameters});
                calls = server
                    .same(&ferry, "ModelInfer", &Vec::from_iter((0..32).map(call)))
                    .await
                    .len();
            }
            assert_eq!(
                calls.cmp(&32).is_lt(),
                model == "plain" && parameters.is_none(),
                "{model}: {calls}"
            );
            assert_eq!(
                why_not_merging(&ferry).await.contains(model),
                model != "plain"
            );
        }
    }
}

#[tokio::test]
#[ignore = "slow"]
async fn a_failed_request_for_the_configuration_is_repeated() {
    const MAX_ROWS: usize = 4;
    let home = tempfile::tempdir().unwrap();
    let proto = home.path().join("inference.proto");
    let text = std::fs::read_to_string(root().join("proto/kserve/inference.proto")).unwrap();
    let text = text.replace(
        "  rpc ModelInfer",
        "  rpc ModelConfig(ConfigRequest) returns (ConfigReply);\n  rpc ModelInfer",
    );
    let messages = "message ConfigRequest { string name = 1; }
        message ConfigReply { Config config = 1; }
        message Config { int32 max_batch_size = 4; }";
    std::fs::write(&proto, text + messages).unwrap();
    let mut failure = Some(Code::Internal);
    let mut server = Server::start(&proto, move |method, asked| match method {
        "ModelConfig" => failure
            .take()
            .map_or(Ok(json!({"config": {"max_batch_size": MAX_ROWS}})), Err),
        _ => infer(method, asked),
    })
    .await;
    server.descriptors.clear();
    let ferry = server.behind(&[INFER]).await;
    let call = |row| json!({"model_name": "plain", "inputs": tensor(&[row], 1)});
    let calls = Vec::from_iter((0..3 * MAX_ROWS).map(call));
    let rows = |request: &Value| request["inputs"][0]["shape"][0].as_str()?.parse().ok();
    until("batches have the configured size", async || {
        let seen = server.same(&ferry, "ModelInfer", &calls).await;
        seen.iter().filter_map(rows).max() == Some(MAX_ROWS)
    })
    .await;
}
