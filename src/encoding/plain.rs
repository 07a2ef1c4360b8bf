//! Recognizes numbers, strings and bytes by their type. Both formats keep those, so a message that has nothing else needs no trial decode.

use std::{
    any::{Any, TypeId},
    ops::Add,
};

use bytes::Bytes;

/// JSON writes a byte as up to three digits and a comma.
pub(super) const JSON_BYTES_PER_BYTE: usize = 4;

/// Proves that the values of a message are numbers, strings or bytes. The proofs of several values can be added up.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Plain {
    /// The size that its strings and bytes would have in JSON.
    pub(super) bulk_bytes: usize,
}

impl Plain {
    /// Returns `None` for any other type, and for a float that JSON lacks.
    #[inline]
    pub fn of<T: Any>(value: &T) -> Option<Self> {
        let value: &dyn Any = value;
        if let Some(text) = value.downcast_ref::<String>() {
            return Some(Self { bulk_bytes: text.len() });
        }
        if let Some(bytes) = value.downcast_ref::<Bytes>() {
            return Some(Self { bulk_bytes: JSON_BYTES_PER_BYTE * bytes.len() });
        }
        let is_finite = value.downcast_ref::<f64>().is_some_and(|number| number.is_finite())
            || value.downcast_ref::<f32>().is_some_and(|number| number.is_finite());
        (is_finite || is_exact::<T>()).then(Self::default)
    }
}

/// Returns whether `T` is an integer, `bool` or `()`.
fn is_exact<T: Any>() -> bool {
    macro_rules! is_among {
        ($($type:ty),*) => { $(TypeId::of::<T>() == TypeId::of::<$type>())||* };
    }
    is_among!((), bool, u8, u16, u32, u64, u128, usize, i8, i16, i32, i64, i128, isize)
}

impl Add for Plain {
    type Output = Self;

    fn add(self, other: Self) -> Self {
        Self { bulk_bytes: self.bulk_bytes + other.bulk_bytes }
    }
}

#[cfg(test)]
mod tests {
    use std::fmt::Debug;

    use proptest::prelude::*;
    use serde::{Serialize, de::DeserializeOwned};

    use super::*;
    use crate::encoding::message;

    /// Compares the debug forms, which tell the two zeros apart.
    fn assert_kept<T: Any + Debug + Serialize + DeserializeOwned + Send>(value: T) {
        for padding in [String::new(), "x".repeat(1_000)] {
            let plain = Plain::of(&value).zip(Plain::of(&padding)).map(|(first, second)| first + second);
            let encoded = message::encode_as::<(T, String)>(&(&value, &padding), plain, usize::MAX).unwrap();
            let (copy, _): (T, String) = message::decode(&encoded).unwrap();
            assert_eq!(format!("{copy:?}"), format!("{value:?}"));
        }
    }

    proptest! {
        #[test]
        fn both_formats_keep_what_is_plain(integers: (u128, i128, i64), text: String, bytes: Vec<u8>, bits: (u32, u64)) {
            assert_kept(integers.0);
            assert_kept(integers.1);
            assert_kept(integers.2);
            assert_kept(text);
            assert_kept(Bytes::from(bytes));
            assert_kept(f32::from_bits(bits.0));
            assert_kept(f64::from_bits(bits.1));
        }
    }

    #[test]
    fn only_finite_numbers_strings_and_bytes_are_plain() {
        assert_kept(-0.0_f64);
        assert_kept(());
        assert!([Plain::of(&7), Plain::of(&0.5), Plain::of(&String::new())].iter().all(Option::is_some));
        assert_eq!([Plain::of(&f64::NAN), Plain::of(&Some(())), Plain::of(&vec![1_u8])], [None; 3]);
    }
}
