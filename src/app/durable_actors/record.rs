//! The stored form of a state: a CBOR map with the type's `version`, the `fields` that a reader must know, and the encoded `state`.
//! A message has the same form.

use anyhow::{anyhow, ensure};
use bytes::Bytes;
use serde::{Deserialize, Serialize, de::DeserializeOwned};

use crate::app::{
    encoding::{
        digest::Digest,
        fields::Fields,
        needed,
        round_trip::{Fidelity, Original},
        value::{self, Format},
    },
    services::calls,
};

/// A state as it was saved, perhaps by an earlier version of its type.
#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct OldState {
    version: u16,
    fields: Fields,
    state: Bytes,
}

impl OldState {
    /// Returns the [version](super::Durable::VERSION) that has saved it.
    #[must_use]
    pub fn version(&self) -> u16 {
        self.version
    }

    /// Decodes it as `T`.
    ///
    /// # Errors
    /// It is no `T`, or has a field or variant that `T` would drop. A field that was never set does not count.
    pub fn decode<T: Serialize + DeserializeOwned>(&self) -> anyhow::Result<T> {
        let state: T = self.decode_lossy()?;
        ensure!(
            self.is_kept_by(&state),
            "it has fields that this type lacks; finish the deployment, or increase VERSION and migrate it"
        );
        Ok(state)
    }

    /// Decodes it as `T`, and drops what `T` lacks.
    ///
    /// # Errors
    /// It is no `T`.
    pub fn decode_lossy<T: DeserializeOwned>(&self) -> anyhow::Result<T> {
        value::decode_changed(&self.state).map_err(|error| anyhow!(error))
    }

    fn is_kept_by<T: Serialize + DeserializeOwned>(&self, decoded: &T) -> bool {
        Fields::of(decoded).include(&self.fields) || self.is_contained_in(&|format| format.encode(decoded))
    }

    /// Returns whether a value has all data of this state in one of its encodings.
    fn is_contained_in(&self, encode: &dyn Fn(Format) -> Result<Bytes, String>) -> bool {
        let mut encodings = [Format::Cbor, Format::Json].into_iter().flat_map(encode);
        encodings.any(|again| value::contains(&again, &self.state))
    }

    /// Returns a state of which [`OldState::decode`] may drop any field.
    pub(super) fn from_parts(version: u16, state: Bytes) -> Self {
        Self { version, fields: Fields::default(), state }
    }

    pub(super) fn without_fields(self) -> Self {
        Self::from_parts(self.version, self.state)
    }

    /// Returns the encoded value.
    pub(super) fn encoded(&self) -> &Bytes {
        &self.state
    }

    pub(super) fn parse(record: &[u8]) -> anyhow::Result<Self> {
        ciborium::from_reader(record)
            .map_err(|error| anyhow::anyhow!("the row is damaged, or another program has written it: {error}"))
    }
}

/// The stored form of a call with an idempotency key. It has the whole request, because a hash would change with the request's type.
#[derive(Serialize, Deserialize)]
pub(super) struct RecordedOutcome {
    pub(super) request: Bytes,
    /// The encoded reply, or the handler's error.
    pub(super) result: Result<Bytes, String>,
}

pub(super) fn encode_message<T: Serialize + DeserializeOwned>(version: u16, request: &T) -> Result<Bytes, String> {
    let original = Original::new::<T>(request);
    let (encoded, fidelity) = original.encode(None)?;
    build_record(version, &original, encoded, fidelity, fields_of_copy::<T>)
}

/// Fails if `T` would drop a part of the message.
pub(super) fn decode_message<T: Serialize + DeserializeOwned>(body: &[u8]) -> Result<T, String> {
    let record = OldState::parse(body).map_err(|error| error.to_string())?;
    let request: T = value::decode_changed(&record.state)?;
    if !record.is_kept_by(&request) {
        return Err("it has fields that this node's request type lacks; deploy a version that has them".to_owned());
    }
    Ok(request)
}

fn build_record(
    version: u16,
    value: &Original<'_>,
    state: Bytes,
    fidelity: Fidelity,
    fields_of_copy: FieldsOfCopy,
) -> Result<Bytes, String> {
    let fields = match fidelity {
        Fidelity::Same => needed::fields(value, &state),
        Fidelity::Changed => fields_of_copy(&state)?,
    };
    Ok(calls::encode(&OldState { version, fields, state }))
}

/// The latest state of an actor. It shows whether a call has changed the value, and undoes one that fails.
#[derive(Clone)]
pub(super) struct Snapshot {
    state: Bytes,
    /// Shows changes that the format of `state` hides, so that they get another format or a warning.
    digest: Digest,
}

/// Returns the fields of an encoded state by decoding it.
type FieldsOfCopy = fn(&[u8]) -> Result<Fields, String>;

impl Snapshot {
    pub(super) fn of<T: Serialize + DeserializeOwned>(value: &T) -> Result<Self, String> {
        let original = Original::new::<T>(value);
        let (state, _) = original.encode(None)?;
        Ok(Self { state, digest: original.digest() })
    }

    /// Returns the encoded value.
    pub(super) fn state(&self) -> &Bytes {
        &self.state
    }

    /// Takes `value` as the latest state, and returns its record if it has changed. An error leaves the snapshot as it was.
    ///
    /// An unchanged value is not decoded.
    pub(super) fn update<T: Serialize + DeserializeOwned>(
        &mut self,
        version: u16,
        value: &T,
    ) -> Result<Option<Bytes>, String> {
        self.update_untyped(version, &Original::new::<T>(value), fields_of_copy::<T>)
    }

    fn update_untyped(
        &mut self,
        version: u16,
        value: &Original<'_>,
        fields_of_copy: FieldsOfCopy,
    ) -> Result<Option<Bytes>, String> {
        let draft = Format::of(&self.state).and_then(|format| value.encode_in(format).ok());
        if value.digest() == self.digest && draft.as_ref().is_some_and(|draft| value::is_same(draft, &self.state)) {
            return Ok(None);
        }
        let (state, fidelity) = value.encode(draft.as_ref())?;
        if state == self.state {
            self.digest = value.digest();
            return Ok(None);
        }
        let record = build_record(version, value, state.clone(), fidelity, fields_of_copy)?;
        *self = Self { state, digest: value.digest() };
        Ok(Some(record))
    }
}

fn fields_of_copy<T: Serialize + DeserializeOwned>(state: &[u8]) -> Result<Fields, String> {
    let copy = value::decode::<T>(state)?;
    let copy = Original::new::<T>(&copy);
    // The hash tables of the copy have another order than `state`.
    let again = Format::of(state).and_then(|format| copy.encode_in(format).ok());
    Ok(needed::fields(&copy, &again.unwrap_or_default()))
}

#[cfg(test)]
mod tests {
    use std::{
        collections::{BTreeMap, HashMap},
        net::{IpAddr, SocketAddr},
    };

    use super::*;

    #[derive(Default, Clone, Serialize, Deserialize)]
    struct Old {
        id: u8,
    }

    #[derive(Default, Clone, Serialize, Deserialize)]
    struct New {
        id: u8,
        note: Option<u8>,
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        tags: Vec<u8>,
    }

    /// Its `note` is not null if it is absent.
    #[derive(Default, Clone, Serialize, Deserialize)]
    struct Preset {
        id: u8,
        #[serde(default = "preset")]
        note: Option<u8>,
    }

    fn preset() -> Option<u8> {
        Some(1)
    }

    #[derive(Serialize, Deserialize)]
    struct Flat<T> {
        #[serde(flatten)]
        inner: T,
    }

    /// Only JSON keeps it.
    type Login = Flat<BTreeMap<String, IpAddr>>;

    /// Builds a record as for a state that its encoding changes.
    fn encode<T: Serialize + DeserializeOwned>(version: u16, state: Bytes) -> Result<Bytes, String> {
        let fields = fields_of_copy::<T>(&state)?;
        Ok(calls::encode(&OldState { version, fields, state }))
    }

    /// Returns whether `R` loads `state`, whichever way its record is built.
    #[track_caller]
    fn loads<R: Serialize + DeserializeOwned>(state: &(impl Serialize + DeserializeOwned)) -> bool {
        fn records<T: Serialize + DeserializeOwned>(state: &T) -> [Bytes; 2] {
            let updated = Snapshot::of(&()).unwrap().update(1, state).unwrap().unwrap();
            [updated, encode::<T>(1, value::encode(state).unwrap()).unwrap()]
        }
        let [first, second] = records(state).map(|record| OldState::parse(&record).unwrap().decode::<R>().is_ok());
        assert_eq!(first, second);
        first
    }

    #[test]
    fn the_stored_form_is_pinned() {
        let record = b"\xa3gversion\x02ffields@estateB\x00\x07";
        assert_eq!(encode::<u8>(2, value::encode(&7).unwrap()).unwrap(), &record[..]);
        assert_eq!(OldState::parse(record).unwrap().decode::<f64>().unwrap(), 7.0);
        assert_eq!(encode_message(2, &7).unwrap(), &record[..]);
        let outcome = RecordedOutcome { request: "1".into(), result: Ok("2".into()) };
        assert_eq!(calls::encode(&outcome), &b"\xa2grequestA1fresult\xa1bOkA2"[..]);
    }

    #[test]
    fn a_field_that_was_never_set_allows_a_rollback() {
        let map: HashMap<u8, _> = (0..50).map(|id| (id, vec![None, Some(New::default())])).collect();
        let login = Flat { inner: BTreeMap::from([("from".to_owned(), IpAddr::from([10, 0, 0, 1]))]) };
        assert!(loads::<Old>(&New::default()));
        assert!(loads::<Flat<Old>>(&Flat { inner: New::default() }));
        assert!(loads::<HashMap<u8, Vec<Option<Old>>>>(&map));
        assert!(loads::<(Login, Old)>(&(login, New::default())));
    }

    #[test]
    fn a_field_that_is_set_or_has_another_default_forbids_a_rollback() {
        assert!(!loads::<Vec<Old>>(&vec![New::default(), New { note: Some(0), ..New::default() }]));
        assert!(!loads::<Vec<Old>>(&vec![New::default(), New { tags: vec![1], ..New::default() }]));
        assert!(!loads::<Old>(&Preset::default()));
        assert!(!loads::<Old>(&Flat { inner: BTreeMap::from([("id".to_owned(), Some(1)), ("a".to_owned(), None)]) }));
    }

    #[test]
    fn fields_of_the_same_name_are_decided_apart() {
        #[derive(Default, Serialize, Deserialize)]
        struct Outer<A, B> {
            first: A,
            map: HashMap<String, Option<u8>>,
            second: B,
        }
        let state = Outer::<Preset, New> { map: [("note".to_owned(), None)].into(), ..Outer::default() };
        assert!(loads::<Outer<Preset, Old>>(&state));
        assert!(!loads::<Outer<Old, New>>(&state));
    }

    #[test]
    fn a_snapshot_ignores_the_order_of_a_hash_map() {
        let map = |last| (0..50).map(|id| (id, id == last)).collect::<HashMap<u8, _>>();
        let mut snapshot = Snapshot::of(&map(1)).unwrap();
        assert_eq!(snapshot.update(1, &map(1)), Ok(None));
        assert!(snapshot.update(1, &map(2)).unwrap().is_some());
        assert_eq!(value::decode(snapshot.state()), Ok(map(2)));
    }

    #[test]
    fn a_snapshot_sees_the_order_of_another_map() {
        let map = |keys: [u8; 2]| ciborium::Value::Map(keys.map(|key| (key.into(), true.into())).into());
        assert!(Snapshot::of(&map([1, 2])).unwrap().update(1, &map([2, 1])).unwrap().is_some());
    }

    #[test]
    fn a_snapshot_sees_a_change_that_its_format_hides() {
        let address = |text: &str| text.parse::<SocketAddr>().unwrap();
        let mut snapshot = Snapshot::of(&address("[fe80::1]:80")).unwrap();
        let record = snapshot.update(1, &address("[fe80::1%3]:80")).unwrap().unwrap();
        assert_eq!(OldState::parse(&record).unwrap().decode::<SocketAddr>().unwrap(), address("[fe80::1%3]:80"));
    }
}
