//! Encodes JSON, and refuses values that could not be decoded again.
//!
//! `serde_json` writes `null` for a NaN or an infinity, and writes more levels than it reads.
//!
//! # Invariants
//! 1. A value is serialized only once, and an accepted value has the bytes that `serde_json` gives it.

use std::io::{self, Write};

use serde::ser::{self, Error as _, Serialize, Serializer};
use serde_json::ser::Formatter;

/// The levels of arrays and objects that `serde_json` reads.
pub(super) const MAX_LEVELS: usize = 127;

pub(super) fn to_vec(value: &(impl Serialize + ?Sized)) -> serde_json::Result<Vec<u8>> {
    let mut serializer =
        serde_json::Serializer::with_formatter(Vec::with_capacity(128), LevelCounter(0));
    FiniteOnly(value).serialize(&mut serializer)?;
    Ok(serializer.into_inner())
}

/// Formats compact JSON of at most [`MAX_LEVELS`].
struct LevelCounter(usize);

impl LevelCounter {
    fn open(&mut self, out: &mut (impl Write + ?Sized), bracket: u8) -> io::Result<()> {
        if self.0 == MAX_LEVELS {
            return Err(io::Error::other(format!(
                "a value has at most {MAX_LEVELS} levels of arrays and objects"
            )));
        }
        self.0 += 1;
        out.write_all(&[bracket])
    }

    fn close(&mut self, out: &mut (impl Write + ?Sized), bracket: u8) -> io::Result<()> {
        self.0 -= 1;
        out.write_all(&[bracket])
    }
}

impl Formatter for LevelCounter {
    fn begin_array<W: Write + ?Sized>(&mut self, out: &mut W) -> io::Result<()> {
        self.open(out, b'[')
    }

    fn end_array<W: Write + ?Sized>(&mut self, out: &mut W) -> io::Result<()> {
        self.close(out, b']')
    }

    fn begin_object<W: Write + ?Sized>(&mut self, out: &mut W) -> io::Result<()> {
        self.open(out, b'{')
    }

    fn end_object<W: Write + ?Sized>(&mut self, out: &mut W) -> io::Result<()> {
        self.close(out, b'}')
    }
}

/// Wraps a value or a serializer, so that each float below it is checked.
struct FiniteOnly<T>(T);

impl<T: Serialize + ?Sized> Serialize for FiniteOnly<&T> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.0.serialize(FiniteOnly(serializer))
    }
}

fn check_finite<S: Serializer>(number: f64) -> Result<(), S::Error> {
    if number.is_finite() {
        Ok(())
    } else {
        Err(S::Error::custom(format_args!("JSON has no number for {number}")))
    }
}

type Name = &'static str;

/// Forwards the methods for values that contain no other value.
macro_rules! forward_scalars {
    ($($method:ident($($argument:ident: $kind:ty),*);)*) => {$(
        fn $method(self, $($argument: $kind),*) -> Result<S::Ok, S::Error> {
            self.0.$method($($argument),*)
        }
    )*};
}

/// Forwards the methods for values that contain one other value.
macro_rules! forward_wrappers {
    ($($method:ident($($argument:ident: $kind:ty),*);)*) => {$(
        fn $method<T: Serialize + ?Sized>(self, $($argument: $kind,)* value: &T) -> Result<S::Ok, S::Error> {
            self.0.$method($($argument,)* &FiniteOnly(value))
        }
    )*};
}

/// Forwards the methods that begin a compound value.
macro_rules! forward_compounds {
    ($($method:ident($($argument:ident: $kind:ty),*) -> $compound:ident;)*) => {$(
        type $compound = FiniteOnly<S::$compound>;

        fn $method(self, $($argument: $kind),*) -> Result<Self::$compound, S::Error> {
            self.0.$method($($argument),*).map(FiniteOnly)
        }
    )*};
}

impl<S: Serializer> Serializer for FiniteOnly<S> {
    type Ok = S::Ok;
    type Error = S::Error;

    fn serialize_f32(self, number: f32) -> Result<S::Ok, S::Error> {
        check_finite::<S>(number.into())?;
        self.0.serialize_f32(number)
    }

    fn serialize_f64(self, number: f64) -> Result<S::Ok, S::Error> {
        check_finite::<S>(number)?;
        self.0.serialize_f64(number)
    }

    forward_scalars! {
        serialize_bool(value: bool);
        serialize_i8(value: i8);
        serialize_i16(value: i16);
        serialize_i32(value: i32);
        serialize_i64(value: i64);
        serialize_i128(value: i128);
        serialize_u8(value: u8);
        serialize_u16(value: u16);
        serialize_u32(value: u32);
        serialize_u64(value: u64);
        serialize_u128(value: u128);
        serialize_char(value: char);
        serialize_str(value: &str);
        serialize_bytes(value: &[u8]);
        serialize_none();
        serialize_unit();
        serialize_unit_struct(name: Name);
        serialize_unit_variant(name: Name, index: u32, variant: Name);
    }

    forward_wrappers! {
        serialize_some();
        serialize_newtype_struct(name: Name);
        serialize_newtype_variant(name: Name, index: u32, variant: Name);
    }

    forward_compounds! {
        serialize_seq(len: Option<usize>) -> SerializeSeq;
        serialize_tuple(len: usize) -> SerializeTuple;
        serialize_tuple_struct(name: Name, len: usize) -> SerializeTupleStruct;
        serialize_tuple_variant(name: Name, index: u32, variant: Name, len: usize) -> SerializeTupleVariant;
        serialize_map(len: Option<usize>) -> SerializeMap;
        serialize_struct(name: Name, len: usize) -> SerializeStruct;
        serialize_struct_variant(name: Name, index: u32, variant: Name, len: usize) -> SerializeStructVariant;
    }
}

/// Implements the traits that take the items of compound values.
macro_rules! forward_items {
    ($($compound:ident: $($method:ident($($key:ident)?)),*;)*) => {$(
        impl<S: ser::$compound> ser::$compound for FiniteOnly<S> {
            type Ok = S::Ok;
            type Error = S::Error;

            $(
                fn $method<T: Serialize + ?Sized>(&mut self, $($key: Name,)? value: &T) -> Result<(), S::Error> {
                    self.0.$method($($key,)? &FiniteOnly(value))
                }
            )*

            fn end(self) -> Result<S::Ok, S::Error> {
                self.0.end()
            }
        }
    )*};
}

forward_items! {
    SerializeSeq: serialize_element();
    SerializeTuple: serialize_element();
    SerializeTupleStruct: serialize_field();
    SerializeTupleVariant: serialize_field();
    SerializeMap: serialize_key(), serialize_value();
    SerializeStruct: serialize_field(key);
    SerializeStructVariant: serialize_field(key);
}
