//! The stored form of a state: a CBOR map with the type's `version`, the `fields` that a reader must know, and the encoded `state`.
//! A message has the same form. If it comes from a transaction and the receiver's id has fields, the id's shape
//! follows as a second CBOR item.

use std::any::type_name;

use anyhow::{anyhow, bail};
use bytes::Bytes;
use serde::{
    Deserialize, Serialize,
    de::{DeserializeOwned, IgnoredAny},
};

use crate::{
    app::common::calls,
    encoding::{
        digest::Digest,
        fields::Fields,
        id_shape::IdShape,
        needed,
        round_trip::{BestEncoding, Original},
        value::{self, Format},
    },
};

/// The size of a record beside its fields and its state.
const ENVELOPE_BYTES: usize = 48;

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
    pub fn decode<T: Serialize + DeserializeOwned + Send>(&self) -> anyhow::Result<T> {
        let state: T = self.decode_lossy()?;
        if self.is_kept_by(&state) {
            return Ok(state);
        }
        if type_name::<T>() == type_name::<serde_json::Value>() {
            bail!("it has bytes, as a UUID has, which serde_json::Value cannot hold; use OldState::decode_renamed");
        }
        Err(lacks_fields(value::dropped_field(&self.state, &state)))
    }

    /// Decodes it as `T`, after giving fields new names, as in `old.decode_renamed(&[("note", "remark")])`.
    ///
    /// Each pair has the path of a field and its new name. `"lines.note"` is a field of `lines` or of its elements, and
    /// `"lines.*.note"` one of the values of a map. A state without the field stays as it is, so one list serves all earlier versions.
    /// Pairs apply in order, so a path has the names that earlier ones have given.
    ///
    /// # Errors
    /// It is no `T` then, or has a field that `T` would drop, and that is not `None`.
    pub fn decode_renamed<T: Serialize + DeserializeOwned + Send>(
        &self,
        renames: &[(&str, &str)],
    ) -> anyhow::Result<T> {
        let renamed = value::with_renamed_fields(&self.state, renames).map_err(anyhow::Error::msg)?;
        let state: T = value::decode_changed(&renamed).map_err(anyhow::Error::msg)?;
        let may_drop_any = self.fields == Fields::default();
        match value::dropped_field(&renamed, &state) {
            Some(field) if !may_drop_any => Err(lacks_fields(Some(field))),
            _ => Ok(state),
        }
    }

    /// Decodes it as `T`, and drops what `T` lacks.
    ///
    /// # Errors
    /// It is no `T`.
    pub fn decode_lossy<T: DeserializeOwned + Send>(&self) -> anyhow::Result<T> {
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
    pub(super) fn without_fields(self) -> Self {
        Self { fields: Fields::default(), ..self }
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

fn lacks_fields(example: Option<String>) -> anyhow::Error {
    let example = example.map(|field| format!(", such as `{field}`")).unwrap_or_default();
    anyhow!("it has fields that this type lacks{example}")
}

/// The stored form of a call with an idempotency key. It has the whole request, because a hash would change with the request's type.
#[derive(Serialize, Deserialize)]
pub(super) struct RecordedOutcome {
    pub(super) request: Bytes,
    /// The encoded reply, or the handler's error.
    pub(super) result: Result<Bytes, String>,
}

pub(super) fn encode_message<T: Serialize + DeserializeOwned + Send>(
    version: u16,
    request: &T,
) -> Result<Bytes, String> {
    let original = Original::new(request);
    Ok(build_record(version, &original, original.encode(None)?))
}

/// Fails if `T` would drop a part of the message.
pub(super) fn decode_message<T: Serialize + DeserializeOwned + Send>(body: &[u8]) -> Result<T, String> {
    let record = OldState::parse(body).map_err(|error| error.to_string())?;
    let request: T = value::decode_changed(&record.state)?;
    if !record.is_kept_by(&request) {
        return Err("it has fields that this node's request type lacks; deploy a version that has them".to_owned());
    }
    Ok(request)
}

/// Appends the shape of its receiver's id to a message. Release 0.7.0 ignores that.
pub(super) fn with_id_shape(body: &[u8], shape: &IdShape) -> Bytes {
    [body, &calls::encode(shape)].concat().into()
}

pub(super) fn id_shape_of(mut body: &[u8]) -> Result<Option<IdShape>, String> {
    let damaged = |error: ciborium::de::Error<_>| format!("the message is damaged: {error}");
    ciborium::from_reader::<IgnoredAny, _>(&mut body).map_err(damaged)?;
    (!body.is_empty()).then(|| ciborium::from_reader(&mut body).map_err(damaged)).transpose()
}

fn build_record(version: u16, value: &Original<'_>, state: Bytes) -> Bytes {
    let fields = needed::fields(value, &state);
    let capacity = ENVELOPE_BYTES + fields.size_bytes() + state.len();
    calls::encode_with_capacity(&OldState { version, fields, state }, capacity)
}

/// The latest state of an actor. It shows whether a call has changed the value, and undoes one that fails.
#[derive(Clone)]
pub(super) struct Snapshot {
    state: Bytes,
    /// Detects changes that the format of `state` cannot represent, so that such a value is saved in another format or causes an error.
    digest: Digest,
    /// Set while `state` does not decode to the value, which only a default or a migration can cause.
    origin: Option<Box<Origin>>,
}

/// The record that a value was loaded from, if there was one.
#[derive(Clone)]
struct Origin(Option<Bytes>);

impl Snapshot {
    /// Takes a `value` that was loaded from `record`.
    pub(super) fn of<T: Serialize + DeserializeOwned + Send>(value: &T, record: Option<&[u8]>) -> Result<Self, String> {
        let original = Original::new(value);
        let BestEncoding { bytes, change } = original.encode_best(None)?;
        let origin = change.map(|_| Box::new(Origin(record.map(Bytes::copy_from_slice))));
        Ok(Self { state: bytes, digest: original.digest(), origin })
    }

    pub(super) fn size_bytes(&self) -> usize {
        self.state.len()
    }

    /// Returns the value again, after a call has been undone.
    pub(super) fn restore<T: Serialize + DeserializeOwned + Send>(
        &mut self,
        load: fn(Option<&[u8]>) -> anyhow::Result<T>,
    ) -> Result<T, String> {
        let value = match self.origin.as_deref() {
            Some(Origin(record)) => load(record.as_deref()).map_err(|error| format!("{error:#}"))?,
            None => value::decode(&self.state)?,
        };
        self.adopt_order(&Original::new(&value))?;
        Ok(value)
    }

    /// Takes over the order of a copy's hash tables, which would otherwise count as a change.
    fn adopt_order(&mut self, copy: &Original<'_>) -> Result<(), String> {
        self.state = copy.encode_in(Format::of(&self.state).unwrap_or(Format::Cbor))?;
        self.digest = copy.digest();
        Ok(())
    }

    /// Takes `value` as the latest state, and returns its record if it has changed. An error leaves the snapshot as it was.
    ///
    /// An unchanged value is not decoded.
    pub(super) fn update(&mut self, version: u16, value: &Original<'_>) -> Result<Option<Bytes>, String> {
        let draft = value.encode_like(&self.state).ok();
        if value.digest() == self.digest && draft.as_ref().is_some_and(|draft| value::is_same(draft, &self.state)) {
            return Ok(None);
        }
        let state = value.encode(draft.as_ref())?;
        let is_stored = state == self.state && self.origin.is_none();
        let record = (!is_stored).then(|| build_record(version, value, state.clone()));
        *self = Self { state, digest: value.digest(), origin: None };
        Ok(record)
    }
}

#[cfg(test)]
mod tests {
    use std::{
        collections::{BTreeMap, HashMap, HashSet},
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

    fn snapshot<T: Serialize + DeserializeOwned + Send>(value: &T) -> Snapshot {
        Snapshot::of(value, None).unwrap()
    }

    fn update<T: Serialize + DeserializeOwned + Send>(snapshot: &mut Snapshot, value: &T) -> Option<Bytes> {
        snapshot.update(2, &Original::new(value)).unwrap()
    }

    fn stored<T: Serialize + DeserializeOwned + Send>(state: &T) -> OldState {
        OldState::parse(&update(&mut snapshot(&()), state).unwrap()).unwrap()
    }

    fn loads<R: Serialize + DeserializeOwned + Send>(state: &(impl Serialize + DeserializeOwned + Send)) -> bool {
        stored(state).decode::<R>().is_ok()
    }

    #[test]
    fn the_stored_form_is_pinned() {
        let record = b"\xa3gversion\x02ffields@estateB\x00\x07";
        assert_eq!(update(&mut snapshot(&0), &7).unwrap(), &record[..]);
        assert_eq!(OldState::parse(record).unwrap().decode::<f64>().unwrap(), 7.0);
        assert_eq!(encode_message(2, &7).unwrap(), &record[..]);
        let shape = crate::encoding::id_shape::of(&(Some(Old::default()), 1), false).unwrap().unwrap();
        let message = with_id_shape(record, &shape);
        assert_eq!(&message[record.len()..], b"\xa1eTuple\x82\xa1gPresent\xa1fStruct\x81\x82biddOpendOpen");
        assert_eq!(
            (decode_message(&message), id_shape_of(&message), id_shape_of(record)),
            (Ok(7), Ok(Some(shape)), Ok(None))
        );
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
        let mut snapshot = snapshot(&map(1));
        assert_eq!(update(&mut snapshot, &map(1)), None);
        assert!(update(&mut snapshot, &map(2)).is_some());
        assert_eq!(snapshot.restore(|_| bail!("it is not loaded again")), Ok(map(2)));
    }

    #[test]
    fn a_restored_set_is_unchanged() {
        let mut snapshot = snapshot(&(0..50).collect::<HashSet<u8>>());
        let copy: HashSet<u8> = snapshot.restore(|_| bail!("it is not loaded again")).unwrap();
        assert_eq!(update(&mut snapshot, &copy), None);
    }

    #[test]
    fn a_loaded_value_that_no_format_keeps_is_restored_exactly_and_not_saved() {
        let mut snapshot = snapshot(&(Some(None::<u8>), 1));
        let value = snapshot.restore(|_| Ok((Some(None::<u8>), 1))).unwrap();
        assert_eq!((value, update(&mut snapshot, &value)), ((Some(None), 1), None));
        assert!(snapshot.update(1, &Original::new(&(Some(None::<u8>), 2))).is_err());
        assert!(update(&mut snapshot, &(None::<Option<u8>>, 1)).is_some());
    }

    #[test]
    fn a_renamed_field_keeps_its_bytes_and_no_other_is_dropped() {
        #[derive(Debug, Serialize, Deserialize)]
        struct Renamed {
            key: Bytes,
        }
        let old = stored(&BTreeMap::from([("id".to_owned(), Some(Bytes::from("7"))), ("unset".to_owned(), None)]));
        let old = OldState { fields: Fields::of(&Old::default()), ..old };
        assert_eq!(old.decode_renamed::<Renamed>(&[("id", "key")]).unwrap().key, "7");
        assert!(old.decode::<serde_json::Value>().is_err_and(|error| error.to_string().contains("decode_renamed")));
        let error = stored(&New { note: Some(1), ..New::default() }).decode_renamed::<Old>(&[("nota", "id")]).err();
        assert!(error.unwrap().to_string().contains("`note`"));
    }

    #[test]
    fn a_snapshot_sees_the_order_of_another_map() {
        let map = |keys: [u8; 2]| ciborium::Value::Map(keys.map(|key| (key.into(), true.into())).into());
        assert!(update(&mut snapshot(&map([1, 2])), &map([2, 1])).is_some());
    }

    #[test]
    fn a_snapshot_sees_a_change_that_its_format_hides() {
        let address = |text: &str| text.parse::<SocketAddr>().unwrap();
        let record = update(&mut snapshot(&address("[fe80::1]:80")), &address("[fe80::1%3]:80")).unwrap();
        assert_eq!(OldState::parse(&record).unwrap().decode::<SocketAddr>().unwrap(), address("[fe80::1%3]:80"));
    }
}
