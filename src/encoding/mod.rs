//! The encodings of an application's types, which may differ between nodes during a deployment.
//!
//! | file | concern |
//! | --- | --- |
//! | `value` | cached values, and the state of actors |
//! | `message` | requests and replies |
//! | `plain` | which of those need no check |
//! | `format` | CBOR and JSON |
//! | `json` | any value as JSON, for operators |
//! | `round_trip` | whether a format keeps a value |
//! | `digest` | whether two values are the same |
//! | `fields` | which fields a value's type knows |
//! | `needed` | which of them a reader must know |
//! | `paths` | which field a reader has dropped, and the renaming of one |
//! | `id_shape` | the fields of an actor's id |
//! | `size` | the memory of a decoded value |
//! | `maps` | the maps within encoded bytes |
//! | `walk` | the serializer that reports the parts of a value |

pub(crate) mod digest;
pub(crate) mod fields;
mod format;
pub(crate) mod id_shape;
pub(crate) mod json;
mod maps;
pub(crate) mod message;
pub(crate) mod needed;
mod paths;
pub(crate) mod plain;
pub(crate) mod round_trip;
pub(crate) mod size;
pub(crate) mod value;
mod walk;
