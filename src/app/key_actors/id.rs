//! Turns the id of an actor of either kind into its key, and refuses ids whose JSON does not tell their actors apart.

use std::{
    any::type_name,
    hash::BuildHasher,
    mem::{Discriminant, discriminant},
    sync::atomic::{AtomicU64, Ordering::Relaxed},
};

use foldhash::quality::FixedState;
use serde::Serialize;

use crate::{
    client::Client,
    encoding::id_shape::{self, IdShape},
    key::Key,
};

/// The type of an actor's ids: `str`, a slice, or any sized type that is `Serialize`.
#[diagnostic::on_unimplemented(
    message = "`{Self}` is the id of an actor, so it must implement `Serialize`",
    note = "add `#[derive(serde::Serialize)]` to it"
)]
pub trait IdType: Serialize {
    /// Returns a hash of the id's variant, if the id is an enum. A serializer does not see the variant of an untagged enum.
    #[doc(hidden)]
    fn variant_hash(&self) -> Option<u32> {
        None
    }
}

#[diagnostic::do_not_recommend]
impl<T: Serialize> IdType for T {
    fn variant_hash(&self) -> Option<u32> {
        // Other types have a discriminant of one byte. So has an enum with `repr(u8)`, which goes unchecked.
        let is_enum = size_of::<Discriminant<T>>() > 1 && !type_name::<T>().starts_with("alloc::borrow::Cow<");
        is_enum.then(|| FixedState::default().hash_one(discriminant(self)) as u32)
    }
}

impl IdType for str {}

impl IdType for std::path::Path {}

impl<T: Serialize> IdType for [T] {}

/// Returns the key of the actor with this id, and the id's shape if that has fields.
pub(crate) fn key_of(
    client: &Client,
    actor: &'static str,
    id: &(impl IdType + ?Sized),
) -> Result<(Key, Option<IdShape>), String> {
    checked_key(&client.shared().context.services.id_variants, actor, id)
}

/// Like [`key_of`], for a caller without a node. It looks for colliding ids in one table for the whole process.
pub(crate) fn key_without_node<Id: IdType + ?Sized>(id: &Id) -> Result<(Key, Option<IdShape>), String> {
    static VARIANTS: [AtomicU64; 4_096] = [const { AtomicU64::new(0) }; _];
    // A process may have several versions of an actor type, with different types of ids.
    checked_key(&VARIANTS, type_name::<Id>(), id)
}

fn checked_key(
    variants: &[AtomicU64],
    scope: &str,
    id: &(impl IdType + ?Sized),
) -> Result<(Key, Option<IdShape>), String> {
    let json = serde_json::to_string(id).map_err(|error| unusable(&error))?;
    let key = Key::escape(&json).map_err(|error| unusable(&error))?;
    if let Some(variant) = id.variant_hash() {
        check_variant(variants, scope, &json, variant)?;
    }
    if !json.starts_with(['{', '[']) {
        return Ok((key, None));
    }
    let shape = id_shape::of(&id, id.variant_hash().is_some()).map_err(|error| unusable(&error))?;
    Ok((key, shape))
}

/// Fails if another variant has recently produced the same JSON. `slots` is a lossy hash table of the recent ids.
fn check_variant(slots: &[AtomicU64], scope: &str, json: &str, variant: u32) -> Result<(), String> {
    let hash = FixedState::default().hash_one((scope, json));
    let slot = &slots[hash as usize % slots.len()];
    let entry = hash & !0xffff | u64::from(variant & 0xffff);
    let former = slot.load(Relaxed);
    if former >> 16 == entry >> 16 && former != entry {
        return Err(unusable(&format!(
            "two variants of its enum have the JSON {json}, so they would share one actor; do not make the enum untagged"
        )));
    }
    slot.store(entry, Relaxed);
    Ok(())
}

fn unusable(reason: &dyn std::fmt::Display) -> String {
    format!("the id cannot be used: {reason}")
}
