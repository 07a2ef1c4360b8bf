//! The bounds on the keys and values of a cache.

use serde::{Serialize, de::DeserializeOwned};

/// The bounds on the values of a [`Cache`](crate::Cache). Every owned serde type has them.
pub trait Cacheable: Serialize + DeserializeOwned + Send + Sync + 'static {}

impl<T: Serialize + DeserializeOwned + Send + Sync + 'static> Cacheable for T {}

/// The bounds on the keys of a [`Cache`](crate::Cache). A key is compared with its decoded copy, so that no two share a value.
#[diagnostic::on_unimplemented(
    message = "`{Self}` is the key of a cache, so it must implement `PartialEq`, `Serialize`, `Deserialize`, `Send` and `Sync`",
    note = "add `#[derive(PartialEq, serde::Serialize, serde::Deserialize)]` to it"
)]
pub trait CacheKey: Cacheable + PartialEq {}

#[diagnostic::do_not_recommend]
impl<T: Cacheable + PartialEq> CacheKey for T {}
