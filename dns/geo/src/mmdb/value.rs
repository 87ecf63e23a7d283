//! The format's typed values. Only what is asked for is decoded.

use super::BadMmdb;

#[derive(Clone, Copy)]
pub(super) enum Value<'a> {
    Text(&'a [u8]),
    Unsigned(u64),
    Float(f64),
    Map(Fields<'a>),
    Other,
}

/// A map that is not decoded yet.
#[derive(Clone, Copy)]
pub(super) struct Fields<'a> {
    first: Cursor<'a>,
    count: usize,
}

impl<'a> Value<'a> {
    /// Pointers count from the start of `section`.
    pub fn at(section: &'a [u8], offset: usize) -> Result<Self, BadMmdb> {
        Cursor { section, offset, steps_left: STEPS_MAX }.peek()
    }

    /// The values of these keys. Missing ones are `Other`, as are all if this is not a map.
    pub fn fields<const N: usize>(self, keys: [&str; N]) -> Result<[Self; N], BadMmdb> {
        let mut found = [Self::Other; N];
        let Self::Map(Fields { first: mut cursor, count }) = self else { return Ok(found) };
        for _ in 0..count {
            let Self::Text(key) = cursor.peek()? else {
                return Err(BadMmdb::Damaged("a key is not a string"));
            };
            cursor.skip()?;
            if let Some(index) = keys.iter().position(|wanted| wanted.as_bytes() == key) {
                found[index] = cursor.peek()?;
            }
            cursor.skip()?;
        }
        Ok(found)
    }
}

#[derive(Clone, Copy)]
struct Cursor<'a> {
    section: &'a [u8],
    offset: usize,
    steps_left: u32,
}

impl<'a> Cursor<'a> {
    fn peek(mut self) -> Result<Value<'a>, BadMmdb> {
        let (mut kind, mut size) = self.head()?;
        if kind == POINTER {
            self.offset = size;
            (kind, size) = self.head()?;
        }
        Ok(match (kind, size) {
            (POINTER, _) => return Err(BadMmdb::Damaged("a pointer points to a pointer")),
            (TEXT, _) => Value::Text(self.take(size)?),
            (DOUBLE, 8) => Value::Float(f64::from_bits(self.number(8)?)),
            (FLOAT, 4) => Value::Float(f32::from_bits(self.number(4)? as u32).into()),
            (UINT16 | UINT32 | UINT64, ..=8) => Value::Unsigned(self.number(size)?),
            (MAP, count) => Value::Map(Fields { first: self, count }),
            _ => Value::Other,
        })
    }

    /// Neither recurses nor follows pointers, so nesting and cycles cost nothing.
    fn skip(&mut self) -> Result<(), BadMmdb> {
        let mut values_left: u64 = 1;
        while values_left > 0 {
            values_left -= 1;
            match self.head()? {
                (POINTER | BOOLEAN, _) => {}
                (MAP, count) => values_left += 2 * count as u64,
                (ARRAY, count) => values_left += count as u64,
                (_, size) => _ = self.take(size)?,
            }
        }
        Ok(())
    }

    /// The type of the next value, and its size or, for a pointer, its target.
    fn head(&mut self) -> Result<(u64, usize), BadMmdb> {
        self.steps_left = self.steps_left.checked_sub(1).ok_or(BadMmdb::Damaged("a record is too large"))?;
        let control = self.number(1)?;
        let kind = match control >> 5 {
            0 => 7 + self.number(1)?,
            kind => kind,
        };
        if kind > FLOAT || control >> 5 == 0 && kind == MAP {
            return Err(BadMmdb::Damaged("a value has an unknown type"));
        }
        let upper = control & 7;
        let size = match (kind, control & 0x1f) {
            (POINTER, 0..8) => upper << 8 | self.number(1)?,
            (POINTER, 8..16) => (upper << 16 | self.number(2)?) + 2048,
            (POINTER, 16..24) => (upper << 24 | self.number(3)?) + 526_336,
            (POINTER, _) => self.number(4)?,
            (_, 29) => 29 + self.number(1)?,
            (_, 30) => 285 + self.number(2)?,
            (_, 31) => 65_821 + self.number(3)?,
            (_, size) => size,
        };
        Ok((kind, size as usize))
    }

    fn number(&mut self, size: usize) -> Result<u64, BadMmdb> {
        self.take(size).map(big_endian)
    }

    fn take(&mut self, size: usize) -> Result<&'a [u8], BadMmdb> {
        let bytes = self.section.get(self.offset..).and_then(|rest| rest.get(..size));
        let bytes = bytes.ok_or(BadMmdb::Damaged("a value lies beyond the end of its section"))?;
        self.offset += size;
        Ok(bytes)
    }
}

pub(super) fn big_endian(bytes: &[u8]) -> u64 {
    bytes.iter().fold(0, |number, byte| number << 8 | u64::from(*byte))
}

/// How many values a record may have. One of a city, with names in all languages, has a few hundred.
const STEPS_MAX: u32 = 10_000;

const POINTER: u64 = 1;
const TEXT: u64 = 2;
const DOUBLE: u64 = 3;
const UINT16: u64 = 5;
const UINT32: u64 = 6;
const MAP: u64 = 7;
const UINT64: u64 = 9;
const ARRAY: u64 = 11;
const BOOLEAN: u64 = 14;
const FLOAT: u64 = 15;
