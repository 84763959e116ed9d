//! Reads and writes the functions of a compiled script.
//!
//! Luau defines the format in `Bytecode.h` and `lvmload.cpp`. The input is always the output of its
//! compiler, and never bytes from a client.

use bytes::{Buf, BufMut};

use crate::data::write_number;

/// The versions of the bytecode and of its type information that this module knows.
const VERSIONS: [u8; 2] = [14, 3];
/// A function begins with its stack size, its numbers of parameters and upvalues, and two flags.
const FUNCTION_HEADER: usize = 5;

const CONSTANT_NIL: u8 = 0;
const CONSTANT_BOOLEAN: u8 = 1;
const CONSTANT_NUMBER: u8 = 2;
const CONSTANT_STRING: u8 = 3;
const CONSTANT_IMPORT: u8 = 4;
const CONSTANT_TABLE: u8 = 5;
const CONSTANT_CLOSURE: u8 = 6;
const CONSTANT_VECTOR: u8 = 7;
const CONSTANT_FILLED_TABLE: u8 = 8;

/// A compiled script. The parts that name no position in the code are kept as bytes.
pub(super) struct CompiledScript<'b> {
    strings: &'b [u8],
    pub(super) functions: Vec<CompiledFunction<'b>>,
    main: &'b [u8],
}

/// One function of a [`CompiledScript`].
pub(super) struct CompiledFunction<'b> {
    header: &'b [u8],
    pub(super) code: Vec<u32>,
    constants: &'b [u8],
    /// The line of each word of the code.
    pub(super) lines: Vec<i32>,
    /// The positions of its calls, and its cost. Only Luau's JIT reads them, and the front has none,
    /// so they need not follow the code when that moves.
    inlining_hints: &'b [u8],
}

impl<'b> CompiledScript<'b> {
    /// Returns `None` if the compiler writes a format that this module does not know.
    pub(super) fn read(bytes: &'b [u8]) -> Option<Self> {
        let mut input = BytecodeReader(bytes.strip_prefix(&VERSIONS)?);
        let strings = input.span(|input| {
            input.list(BytecodeReader::sized)?;
            // No types of userdata are declared.
            input.exactly(0)
        })?;
        let functions = input.list(|input| CompiledFunction::read(input.sized()?))?;
        Some(Self { strings, functions, main: input.0 })
    }

    pub(super) fn write(&self) -> Vec<u8> {
        let mut out = [&VERSIONS, self.strings].concat();
        write_number(&mut out, self.functions.len() as u64);
        for function in &self.functions {
            let bytes = function.write();
            write_number(&mut out, bytes.len() as u64);
            out.put_slice(&bytes);
        }
        out.put_slice(self.main);
        out
    }
}

impl<'b> CompiledFunction<'b> {
    fn read(bytes: &'b [u8]) -> Option<Self> {
        let mut input = BytecodeReader(bytes);
        let header = input.span(|input| {
            input.bytes(FUNCTION_HEADER)?;
            input.sized()
        })?;
        let code = input.list(|input| input.0.try_get_u32_le().ok())?;
        let constants = input.span(|input| {
            input.list(BytecodeReader::constant)?;
            // The inner functions, the first line and the name follow.
            input.list(BytecodeReader::varint)?;
            input.varint()?;
            input.varint()
        })?;
        // At its default level of debugging, the compiler writes lines but no names of variables.
        input.exactly(1)?;
        let lines = input.lines(code.len())?;
        input.exactly(0)?;
        Some(Self { header, code, constants, lines, inlining_hints: input.0 })
    }

    fn write(&self) -> Vec<u8> {
        let mut out = self.header.to_vec();
        write_number(&mut out, self.code.len() as u64);
        for &word in &self.code {
            out.put_u32_le(word);
        }
        out.put_slice(self.constants);
        // There are lines, in groups of one word, so all offsets are 0.
        out.put_slice(&[1, 0]);
        out.put_bytes(0, self.lines.len());
        let mut previous = 0;
        for &line in &self.lines {
            out.put_i32_le(line - previous);
            previous = line;
        }
        out.put_u8(0);
        out.put_slice(self.inlining_hints);
        out
    }
}

/// The bytes that are not read yet.
struct BytecodeReader<'b>(&'b [u8]);

impl<'b> BytecodeReader<'b> {
    fn byte(&mut self) -> Option<u8> {
        self.0.try_get_u8().ok()
    }

    fn exactly(&mut self, byte: u8) -> Option<()> {
        (self.byte()? == byte).then_some(())
    }

    fn bytes(&mut self, count: usize) -> Option<&'b [u8]> {
        self.0.split_off(..count)
    }

    fn varint(&mut self) -> Option<usize> {
        let length = 1 + self.0.iter().position(|&byte| byte < 0x80)?;
        let digits = self.bytes(length)?.iter().rev();
        Some(digits.fold(0, |value, &digit| value << 7 | usize::from(digit & 0x7f)))
    }

    fn sized(&mut self) -> Option<&'b [u8]> {
        let count = self.varint()?;
        self.bytes(count)
    }

    fn list<T>(&mut self, item: impl Fn(&mut Self) -> Option<T>) -> Option<Vec<T>> {
        (0..self.varint()?).map(|_| item(self)).collect()
    }

    /// The bytes that `read` consumes.
    fn span<T>(&mut self, read: impl FnOnce(&mut Self) -> Option<T>) -> Option<&'b [u8]> {
        let all = self.0;
        read(self)?;
        Some(&all[..all.len() - self.0.len()])
    }

    fn constant(&mut self) -> Option<()> {
        match self.byte()? {
            CONSTANT_NIL => Some(()),
            CONSTANT_BOOLEAN => self.byte().map(drop),
            CONSTANT_NUMBER => self.bytes(size_of::<f64>()).map(drop),
            CONSTANT_STRING | CONSTANT_CLOSURE => self.varint().map(drop),
            CONSTANT_IMPORT => self.bytes(size_of::<u32>()).map(drop),
            CONSTANT_TABLE => self.list(Self::varint).map(drop),
            CONSTANT_VECTOR => self.bytes(size_of::<[f32; 4]>()).map(drop),
            CONSTANT_FILLED_TABLE => {
                self.list(|input| input.varint().and(input.bytes(size_of::<i32>()))).map(drop)
            }
            _ => None,
        }
    }

    /// A line is the base of a group of words plus an offset. Both are stored as differences.
    fn lines(&mut self, words: usize) -> Option<Vec<i32>> {
        let group = 1_usize.checked_shl(self.byte()?.into())?;
        let mut lines = Vec::with_capacity(words);
        let mut base = 0;
        let mut offset = 0_u8;
        for differences in self.bytes(words)?.chunks(group) {
            base += self.0.try_get_i32_le().ok()?;
            for &difference in differences {
                offset = offset.wrapping_add(difference);
                lines.push(base + i32::from(offset));
            }
        }
        Some(lines)
    }
}
