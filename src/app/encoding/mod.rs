//! The encodings of an application's types, which may differ between nodes during a deployment.
//!
//! | file | concern |
//! | --- | --- |
//! | `value` | cached values, and the state of actors |
//! | `message` | requests and replies |
//! | `fields` | which fields a value's type knows |

pub(crate) mod fields;
pub(crate) mod message;
pub(crate) mod value;
