//! Makes up a value of any type that serde can read. So a new field of a request gets odd values by itself.
//!
//! The name of the nearest field steers the choice: a `pool_handle` is mostly one that is open. Without that few requests would get
//! past the first check.

use std::cell::Cell;

use serde::de::{
    DeserializeOwned, DeserializeSeed, Deserializer, EnumAccess, Error as _, IntoDeserializer, SeqAccess,
    VariantAccess, Visitor,
    value::{Error, SeqDeserializer},
};

use super::memory::Memory;

/// Items of all lists of one value, at most.
const ITEMS_MAX: usize = 4500;
/// A type may refuse what is made up, as a label refuses a slash.
const ATTEMPTS: usize = 1000;

pub(super) fn invent<T: DeserializeOwned>(memory: &Memory) -> T {
    let attempt = |_| T::deserialize(Inventor { memory, field: "", items_left: &Cell::new(ITEMS_MAX) }).ok();
    let value = (0..ATTEMPTS).find_map(attempt);
    value.unwrap_or_else(|| {
        panic!("no {} can be made up; give its fields hints in memory.rs", std::any::type_name::<T>())
    })
}

#[derive(Clone, Copy)]
struct Inventor<'a> {
    memory: &'a Memory,
    field: &'static str,
    items_left: &'a Cell<usize>,
}

impl Inventor<'_> {
    fn items<'de, V: Visitor<'de>>(
        self,
        count: usize,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        visitor.visit_seq(Items { inventor: self, places: 0..count, fields })
    }
}

macro_rules! numbers {
    ($($method:ident $visit:ident $type:ty;)*) => {$(
        fn $method<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
            visitor.$visit(self.memory.number(self.field) as $type)
        }
    )*};
}

impl<'de> Deserializer<'de> for Inventor<'_> {
    type Error = Error;

    numbers! {
        deserialize_u8 visit_u8 u8;
        deserialize_u16 visit_u16 u16;
        deserialize_u32 visit_u32 u32;
        deserialize_u64 visit_u64 u64;
        deserialize_i32 visit_i32 i32;
        deserialize_i64 visit_i64 i64;
    }

    serde::forward_to_deserialize_any! { i8 i16 i128 u128 f32 f64 char byte_buf map identifier ignored_any }

    fn is_human_readable(&self) -> bool {
        false
    }

    fn deserialize_any<V: Visitor<'de>>(self, _: V) -> Result<V::Value, Error> {
        Err(Error::custom("no request has had this type so far"))
    }

    fn deserialize_bool<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_bool(self.memory.one_in(2))
    }

    fn deserialize_str<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_string(self.memory.text(self.field))
    }

    fn deserialize_string<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        self.deserialize_str(visitor)
    }

    /// Only UUIDs ask for bytes. A `Vec<u8>` is a sequence.
    fn deserialize_bytes<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_bytes(self.memory.uuid(self.field).as_bytes())
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        if self.memory.one_in(2) { visitor.visit_none() } else { visitor.visit_some(self) }
    }

    fn deserialize_unit<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_unit()
    }

    fn deserialize_unit_struct<V: Visitor<'de>>(self, _: &str, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_unit()
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(self, _: &str, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_newtype_struct(self)
    }

    fn deserialize_seq<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        if matches!(self.field, "dkey" | "akey") {
            return visitor.visit_seq(SeqDeserializer::new(self.memory.key().into_iter()));
        }
        let count = self.memory.length().min(self.items_left.get());
        self.items_left.update(|left| left - count);
        self.items(count, &[], visitor)
    }

    fn deserialize_tuple<V: Visitor<'de>>(self, count: usize, visitor: V) -> Result<V::Value, Error> {
        match (self.field, count) {
            ("object", 3) => {
                let parts = <[u64; 3]>::from(self.memory.object().to_parts());
                visitor.visit_seq(SeqDeserializer::new(parts.into_iter()))
            }
            ("object", 24) => {
                visitor.visit_seq(SeqDeserializer::new(self.memory.object().to_bytes().into_iter()))
            }
            _ => self.items(count, &[], visitor),
        }
    }

    fn deserialize_tuple_struct<V: Visitor<'de>>(
        self,
        _: &str,
        count: usize,
        visitor: V,
    ) -> Result<V::Value, Error> {
        self.items(count, &[], visitor)
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _: &str,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        self.items(fields.len(), fields, visitor)
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        _: &str,
        variants: &[&str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        visitor.visit_enum(Variant(self, self.memory.below(variants.len()) as u32))
    }
}

/// The items of a list, or the fields of a struct.
struct Items<'a> {
    inventor: Inventor<'a>,
    places: std::ops::Range<usize>,
    fields: &'static [&'static str],
}

impl<'de> SeqAccess<'de> for Items<'_> {
    type Error = Error;

    fn next_element_seed<T: DeserializeSeed<'de>>(&mut self, seed: T) -> Result<Option<T::Value>, Error> {
        let Some(place) = self.places.next() else { return Ok(None) };
        let field = self.fields.get(place).unwrap_or(&self.inventor.field);
        seed.deserialize(Inventor { field, ..self.inventor }).map(Some)
    }
}

struct Variant<'a>(Inventor<'a>, u32);

impl<'de, 'a> EnumAccess<'de> for Variant<'a> {
    type Error = Error;
    type Variant = Inventor<'a>;

    fn variant_seed<T: DeserializeSeed<'de>>(self, seed: T) -> Result<(T::Value, Inventor<'a>), Error> {
        Ok((seed.deserialize(IntoDeserializer::<Error>::into_deserializer(self.1))?, self.0))
    }
}

impl<'de> VariantAccess<'de> for Inventor<'_> {
    type Error = Error;

    fn unit_variant(self) -> Result<(), Error> {
        Ok(())
    }

    fn newtype_variant_seed<T: DeserializeSeed<'de>>(self, seed: T) -> Result<T::Value, Error> {
        seed.deserialize(self)
    }

    fn tuple_variant<V: Visitor<'de>>(self, count: usize, visitor: V) -> Result<V::Value, Error> {
        self.items(count, &[], visitor)
    }

    fn struct_variant<V: Visitor<'de>>(
        self,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        self.items(fields.len(), fields, visitor)
    }
}
