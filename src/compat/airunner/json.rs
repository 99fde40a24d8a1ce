//! Protobuf's JSON mapping, where it differs from serde's. Pure.

use std::str::FromStr;

use chrono::{DateTime, SecondsFormat, Utc};
use data_encoding::BASE64;
use serde::de::{DeserializeOwned, Error};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use serde_json::{Map, Value};

use super::messages::{EVENT_TYPES, JOB_STATES, PROCESS_TYPES, Span, Timestamp};

/// The fields that are maps, whose keys are the user's.
const MAPS: [&str; 2] = ["environment", "metadata"];

/// An enumeration whose values count from 0.
pub struct Enum {
    pub(super) prefix: &'static str,
    pub(super) names: &'static [&'static str],
}

impl Enum {
    /// The name of a value, without the prefix.
    pub fn name(&self, number: i32) -> &'static str {
        usize::try_from(number).ok().and_then(|index| self.names.get(index)).unwrap_or(&self.names[0])
    }

    /// Parses a number, or a name in any case, with or without the prefix.
    pub fn parse(&self, text: &str) -> Result<i32, String> {
        let upper = text.trim().to_ascii_uppercase();
        let name = upper.strip_prefix(self.prefix).unwrap_or(&upper);
        let mut values = (0..).zip(self.names);
        let found = values.find(|(number, known): &(i32, _)| **known == name || number.to_string() == name);
        let expected = || self.names[1..].join(", ").to_ascii_lowercase();
        found.map(|(number, _)| number).ok_or_else(|| format!("invalid value `{text}`: expected one of {}", expected()))
    }

    /// The value of a name in the table.
    pub(super) fn number(&self, name: &str) -> i32 {
        self.parse(name).expect("a name of the table")
    }

    fn write<S: Serializer>(&self, number: i32, to: S) -> Result<S::Ok, S::Error> {
        to.collect_str(&format_args!("{}{}", self.prefix, self.name(number)))
    }

    fn read<E: Error>(&self, value: &Value) -> Result<i32, E> {
        self.parse(&text_of(value)).map_err(E::custom)
    }
}

/// Reads a message. Field names may be in camel case or as in the `.proto` file, and null means absent.
pub(super) fn read<T: DeserializeOwned>(value: Value) -> Result<T, String> {
    if !value.is_object() {
        return Err("expected a JSON object".to_owned());
    }
    serde_json::from_value(in_snake_case(without_nulls(value))).map_err(|error| error.to_string())
}

pub(super) fn write(message: &impl Serialize) -> Value {
    without_nulls(serde_json::to_value(message).unwrap_or_default())
}

fn without_nulls(value: Value) -> Value {
    match value {
        Value::Object(fields) => {
            let present = fields.into_iter().filter(|(_, value)| !value.is_null());
            Value::Object(present.map(|(key, value)| (key, without_nulls(value))).collect())
        }
        Value::Array(list) => list.into_iter().map(without_nulls).collect(),
        other => other,
    }
}

fn in_snake_case(value: Value) -> Value {
    let field = |(key, value): (String, Value)| {
        let letter = |c: char| c.is_ascii_uppercase().then_some('_').into_iter().chain([c.to_ascii_lowercase()]);
        let value = if MAPS.contains(&key.as_str()) { value } else { in_snake_case(value) };
        (key.chars().flat_map(letter).collect(), value)
    };
    match value {
        Value::Object(fields) => Value::Object(fields.into_iter().map(field).collect::<Map<_, _>>()),
        Value::Array(list) => list.into_iter().map(in_snake_case).collect(),
        other => other,
    }
}

fn text_of(value: &Value) -> String {
    value.as_str().map_or_else(|| value.to_string(), str::to_owned)
}

/// An integer may be a string, and one of 64 bits usually is.
pub(super) fn read_integer<'de, D: Deserializer<'de>, T: FromStr>(from: D) -> Result<T, D::Error> {
    let text = text_of(&Value::deserialize(from)?);
    text.parse().map_err(|_| Error::custom(format!("invalid integer `{text}`")))
}

pub(super) fn read_state<'de, D: Deserializer<'de>>(from: D) -> Result<i32, D::Error> {
    JOB_STATES.read(&Value::deserialize(from)?)
}

pub(super) fn read_process_type<'de, D: Deserializer<'de>>(from: D) -> Result<i32, D::Error> {
    PROCESS_TYPES.read(&Value::deserialize(from)?)
}

pub(super) fn read_event_types<'de, D: Deserializer<'de>>(from: D) -> Result<Vec<i32>, D::Error> {
    Vec::<Value>::deserialize(from)?.iter().map(|value| EVENT_TYPES.read(value)).collect()
}

pub(super) fn write_state<S: Serializer>(number: &i32, to: S) -> Result<S::Ok, S::Error> {
    JOB_STATES.write(*number, to)
}

pub(super) fn write_process_type<S: Serializer>(number: &i32, to: S) -> Result<S::Ok, S::Error> {
    PROCESS_TYPES.write(*number, to)
}

pub(super) fn write_event_type<S: Serializer>(number: &i32, to: S) -> Result<S::Ok, S::Error> {
    EVENT_TYPES.write(*number, to)
}

pub(super) fn write_text<S: Serializer>(number: &i64, to: S) -> Result<S::Ok, S::Error> {
    to.collect_str(number)
}

pub(super) fn write_bytes<S: Serializer>(bytes: &[u8], to: S) -> Result<S::Ok, S::Error> {
    to.serialize_str(&BASE64.encode(bytes))
}

impl Timestamp {
    /// Parses an RFC 3339 time.
    pub(super) fn parse(text: &str) -> Option<Self> {
        let time = DateTime::parse_from_rfc3339(text).ok()?;
        Some(Self { seconds: time.timestamp(), nanos: time.timestamp_subsec_nanos().try_into().ok()? })
    }

    pub fn time(self) -> DateTime<Utc> {
        DateTime::from_timestamp(self.seconds, self.nanos.unsigned_abs()).unwrap_or_default()
    }
}

impl Serialize for Timestamp {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        to.serialize_str(&self.time().to_rfc3339_opts(SecondsFormat::AutoSi, true))
    }
}

impl Serialize for Span {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        to.collect_str(&format_args!("{}.{:09}s", self.seconds, self.nanos))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::super::messages::{EnqueueJobRequest, StreamJobEventsRequest};
    use super::*;

    #[test]
    fn both_spellings_of_the_mapping_are_read() {
        let params = json!({ "processType": "PROCESS_TYPE_PTY", "timeout_seconds": "30", "owner": null,
            "environment": { "myVar": "1" }, "later": true });
        let request: EnqueueJobRequest = read(json!({ "requestId": "r", "job_params": params })).unwrap();
        let params = request.job_params.unwrap();
        assert_eq!((request.request_id.as_str(), params.process_type, params.timeout_seconds), ("r", 2, 30));
        assert_eq!(write(&params)["environment"], json!({ "myVar": "1" }));
        let events = json!({ "fromSequence": 7, "eventFilter": [1, "EVENT_TYPE_OUTPUT"] });
        let events: StreamJobEventsRequest = read(events).unwrap();
        assert_eq!((events.from_sequence, events.event_filter), (7, vec![1, 5]));
        for wrong in [json!([]), json!({ "fromSequence": "x" }), json!({ "eventFilter": [99] }), json!({ "jobId": 1 })]
        {
            assert!(read::<StreamJobEventsRequest>(wrong).is_err());
        }
    }
}
