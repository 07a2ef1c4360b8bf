//! The encodings of an application's types, which may differ between nodes during a deployment.
//!
//! | file | concern |
//! | --- | --- |
//! | `value` | cached values, and the state of actors |
//! | `message` | requests and replies |
//! | `fields` | which fields a value's type knows |
//! | `size` | the memory of a decoded value |
//! | `walk` | the serializer that reports the parts of a value |

pub(crate) mod fields;
pub(crate) mod message;
pub(crate) mod size;
pub(crate) mod value;
mod walk;
