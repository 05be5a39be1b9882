//! Reads the messages of KServe's v2 inference protocol, and of two extensions by Triton: sequences
//! and model configurations. The proxy uses this to decide which inference calls may merge, and
//! `compare` uses it to decode raw tensors.

use ferry_wire::{WireType, records};
use prost::Message;
use prost_reflect::{DynamicMessage, Value};

/// The field numbers of `ModelInferRequest`, beginning with `model_name`.
const NAME: u32 = 1;
const VERSION: u32 = 2;
const PARAMETERS: u32 = 4;
const OUTPUTS: u32 = 6;
/// The name of Triton's method that returns a model's configuration. It is in the same service as
/// `ModelInfer`.
pub const CONFIG_METHOD: &str = "ModelConfig";

/// Returns the payload of each occurrence of the length-delimited field `number` in `message`.
fn values(message: &[u8], number: u32) -> impl Iterator<Item = &[u8]> {
    let own = records(message)
        .flatten()
        .filter(move |it| it.number == number && it.wire == WireType::Len);
    own.map(|record| record.payload(message))
}

/// Returns the records of `request` that have one of these field `numbers`, including their tags.
fn only<'a>(request: &'a [u8], numbers: &'a [u32]) -> impl Iterator<Item = &'a [u8]> {
    let own = records(request)
        .flatten()
        .filter(|it| numbers.contains(&it.number));
    own.map(|it| &request[it.start..it.end])
}

/// Returns the protobuf records of `request` that hold the model's name, its version and the
/// requested outputs.
pub fn model(request: &[u8]) -> impl Iterator<Item = &[u8]> {
    only(request, &[NAME, VERSION, OUTPUTS])
}

/// Returns the version of the model that produced `reply`, or an empty slice if the reply has none.
pub fn version(reply: &[u8]) -> &[u8] {
    values(reply, VERSION).last().unwrap_or_default()
}

/// Returns the name of the model that `request` calls.
pub fn model_name(request: &[u8]) -> String {
    String::from_utf8_lossy(values(request, NAME).last().unwrap_or_default()).into_owned()
}

/// Returns whether `request` is part of a sequence, which means that it has the parameter
/// `sequence_id`.
pub(super) fn is_of_sequence(request: &[u8]) -> bool {
    let mut keys = values(request, PARAMETERS).flat_map(|entry| values(entry, 1));
    keys.any(|key| key == b"sequence_id")
}

/// Builds the [`CONFIG_METHOD`] request for the model that the inference `request` calls.
pub fn config_request(request: &[u8]) -> Vec<u8> {
    only(request, &[NAME, VERSION]).flatten().copied().collect()
}

#[derive(Message)]
struct ConfigReply {
    #[prost(message, optional, tag = "1")]
    config: Option<Config>,
}

#[derive(Message)]
struct Config {
    #[prost(uint32, tag = "4")]
    max_batch_size: u32,
    #[prost(message, repeated, tag = "6")]
    outputs: Vec<Output>,
    #[prost(bytes = "vec", optional, tag = "13")]
    sequence_batching: Option<Vec<u8>>,
}

#[derive(Message)]
struct Output {
    #[prost(bytes = "vec", tag = "1")]
    name: Vec<u8>,
    #[prost(int64, repeated, tag = "3")]
    dims: Vec<i64>,
}

/// Returns the most rows that a batch of calls like `request` may have. `reply` is the server's
/// reply to [`config_request`]. Returns `None` if it gives no `max_batch_size` above 0.
///
/// # Errors
/// Returns the reason if the configuration shows that such calls cannot merge.
pub fn max_rows(reply: &[u8], request: &[u8]) -> Result<Option<u32>, &'static str> {
    let Some(config) = ConfigReply::decode(reply).ok().and_then(|it| it.config) else {
        return Ok(None);
    };
    let wanted: Vec<_> = values(request, OUTPUTS)
        .flat_map(|it| values(it, NAME))
        .collect();
    let mut outputs = config
        .outputs
        .iter()
        .filter(|it| wanted.is_empty() || wanted.contains(&&it.name[..]));
    if config.sequence_batching.is_some() {
        Err("its configuration has sequences")
    } else if config.max_batch_size == 0 {
        Ok(None)
    } else if outputs.any(|output| output.dims.contains(&-1)) {
        Err("its configuration has an output of variable shape")
    } else {
        Ok(Some(config.max_batch_size))
    }
}

/// Replaces each raw floating-point tensor in `json`, the JSON form of `reply`, with the list of
/// its numbers. Returns `None` if `reply` does not have the fields of an inference reply.
pub(crate) fn decode_raw_floats(
    reply: &DynamicMessage,
    json: &mut serde_json::Value,
) -> Option<()> {
    const RAW: &str = "raw_output_contents";
    let raw = reply.get_field_by_name(RAW)?;
    for (place, bytes) in raw
        .as_list()?
        .iter()
        .filter_map(Value::as_bytes)
        .enumerate()
    {
        let halves = bytes.as_chunks().0.iter().map(|it| u16::from_le_bytes(*it));
        let numbers = match json["outputs"][place]["datatype"].as_str()? {
            "FP64" => bytes
                .as_chunks()
                .0
                .iter()
                .map(|it| f64::from_le_bytes(*it))
                .collect(),
            "FP32" => bytes
                .as_chunks()
                .0
                .iter()
                .map(|it| f32::from_le_bytes(*it))
                .collect(),
            "BF16" => halves
                .map(|bits| f32::from_bits(u32::from(bits) << 16))
                .collect(),
            "FP16" => halves.map(half).collect(),
            _ => continue,
        };
        *json.get_mut(RAW)?.get_mut(place)? = numbers;
    }
    Some(())
}

/// Converts a finite IEEE 754 binary16 to `f32`. The multiplication corrects the exponent, whose
/// bias is 15 in binary16 and 127 in binary32.
fn half(bits: u16) -> f32 {
    let bits = u32::from(bits);
    f32::from_bits((bits & 0x8000) << 16 | (bits & 0x7fff) << 13) * 2_f32.powi(127 - 15)
}
