//! Reads `["kb.>"]` and `"kb.>"` as `{ allow = ["kb.>"] }`, as the NATS server does.
//!
//! Serde would read a list as the fields of the table, and `[]` as its default, which allows everything.

use std::fmt;
use std::marker::PhantomData;

use serde::de::value::{MapAccessDeserializer, SeqAccessDeserializer};
use serde::de::{Error, IntoDeserializer, MapAccess, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer};
use tidings::access::Rules;

pub(super) fn deserialize<'de, D, R>(deserializer: D) -> Result<Rules<R>, D::Error>
where
    D: Deserializer<'de>,
    R: Deserialize<'de>,
{
    deserializer.deserialize_any(AnyForm(PhantomData))
}

pub(super) fn deserialize_some<'de, D, R>(deserializer: D) -> Result<Option<Rules<R>>, D::Error>
where
    D: Deserializer<'de>,
    R: Deserialize<'de>,
{
    deserialize(deserializer).map(Some)
}

struct AnyForm<R>(PhantomData<R>);

impl<'de, R: Deserialize<'de>> Visitor<'de> for AnyForm<R> {
    type Value = Rules<R>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(r#"a list of patterns such as ["kb.>"] or [], or a table of allow and deny"#)
    }

    fn visit_str<E: Error>(self, text: &str) -> Result<Rules<R>, E> {
        R::deserialize(text.into_deserializer()).map(|rule| Rules::only([rule]))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, list: A) -> Result<Rules<R>, A::Error> {
        Vec::deserialize(SeqAccessDeserializer::new(list)).map(Rules::only)
    }

    fn visit_map<A: MapAccess<'de>>(self, table: A) -> Result<Rules<R>, A::Error> {
        Rules::deserialize(MapAccessDeserializer::new(table))
    }
}
