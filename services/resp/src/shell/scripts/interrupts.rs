//! Makes code without loops and calls interruptible.
//!
//! Luau checks the clock only in calls, returns, loops and long jumps. But one comparison or
//! addition can read a string of many megabytes, and a script can have 100,000 of them in a row.
//! So this pass inserts long jumps that lead to the next instruction.
//!
//! # Invariants
//! 1. No path has more than [`MAX_UNCHECKED_OPERATORS`] costly instructions between two interrupts.
//!    Built-in functions are plain calls, because the globals are not marked as a safe environment.
//! 2. Words are inserted only before costly instructions and jumps. Luau puts neither into the
//!    sequences that must stay together: a closure and its captures, a call and its setup, or the
//!    two loads of a boolean.

use std::mem::take;

use super::bytecode::{CompiledFunction, CompiledScript};
use crate::data::CommandResult;
use crate::limits::MAX_UNCHECKED_OPERATORS;

const JUMP: u32 = 23;
/// `JUMPX`. Its 24 bits reach across any script of the allowed length.
const LONG_JUMP: u32 = 67;
/// A word becomes at most four words, so a jump over this many still fits into 16 bits.
const MAX_SHORT_JUMP: usize = 8_000;

/// The properties of an instruction that this pass needs.
#[derive(Clone, Copy)]
struct Instruction {
    words: usize,
    cost: InstructionCost,
    /// The first bit of its jump's offset, which fills the rest of the word.
    offset_bit: Option<u32>,
}

#[derive(Clone, Copy)]
enum InstructionCost {
    Constant,
    /// Its time grows with the size of a string or a table.
    Costly,
    Interrupts,
}

impl Instruction {
    /// The numbers are those of `LuauOpcode`, which keeps them for a version of the bytecode.
    fn of(word: u32) -> Self {
        use InstructionCost::{Constant, Costly, Interrupts};
        let (words, cost, offset_bit) = match word & 0xff {
            // CALL, RETURN
            21 | 22 => (1, Interrupts, None),
            // CALLFB
            87 => (2, Interrupts, None),
            // JUMPBACK, FORNLOOP
            24 | 57 => (1, Interrupts, Some(16)),
            // FORGLOOP
            58 => (2, Interrupts, Some(16)),
            LONG_JUMP => (1, Interrupts, Some(8)),
            // JUMPIFLE, JUMPIFLT and their negations compare strings.
            28 | 29 | 31 | 32 => (2, Costly, Some(16)),
            // FORNPREP and all arithmetic parse strings.
            56 => (1, Costly, Some(16)),
            33..=44 | 51 | 71 | 72 | 81 | 82 => (1, Costly, None),
            // CONCAT
            49 => (1, Costly, None),
            // SETTABLE, SETTABLEN and SETTABLEKS can rehash a table.
            14 | 18 => (1, Costly, None),
            16 => (2, Costly, None),
            // JUMPIF, JUMPIFNOT, FORGPREP*
            JUMP | 25 | 26 | 59 | 61 | 76 => (1, Constant, Some(16)),
            // JUMPIFEQ, JUMPIFNOTEQ, JUMPXEQK*
            27 | 30 | 77..=80 => (2, Constant, Some(16)),
            // GETGLOBAL, SETGLOBAL, GETIMPORT, GETTABLEKS, NAMECALL, NEWTABLE, SETLIST, FASTCALL3,
            // LOADKX, FASTCALL2, FASTCALL2K
            7 | 8 | 12 | 15 | 20 | 53 | 55 | 60 | 66 | 74 | 75 => (2, Constant, None),
            _ => (1, Constant, None),
        };
        Self { words, cost, offset_bit }
    }
}

/// The same script, with an interrupt wherever it could run long without one.
pub(super) fn insert(bytecode: &[u8]) -> CommandResult<Vec<u8>> {
    let mut script = CompiledScript::read(bytecode)
        .ok_or("this front was built with a version of Luau that it does not know")?;
    script.functions.iter_mut().for_each(insert_into);
    Ok(script.write())
}

fn insert_into(function: &mut CompiledFunction<'_>) {
    let old = take(&mut function.code);
    let old_lines = take(&mut function.lines);
    let code = &mut function.code;
    // Where a jump to each old position must land.
    let mut landings = vec![0; old.len()];
    // The new position of each jump, and the old position of its target.
    let mut jumps = Vec::new();
    // The most costly instructions since an interrupt, over all jumps to an old position. One pass
    // is enough, because the compiler closes every loop with an instruction that interrupts.
    let mut arriving = vec![0; old.len()];
    let mut unchecked = 0;
    let mut at = 0;
    while let Some(mut word) = old.get(at).copied() {
        let instruction = Instruction::of(word);
        landings[at] = code.len();
        unchecked = arriving[at].max(unchecked);
        match instruction.cost {
            InstructionCost::Constant => {}
            InstructionCost::Interrupts => unchecked = 0,
            InstructionCost::Costly if unchecked < MAX_UNCHECKED_OPERATORS => unchecked += 1,
            InstructionCost::Costly => {
                code.push(LONG_JUMP);
                unchecked = 1;
            }
        }
        if let Some(bit) = instruction.offset_bit {
            let target = (at + 1).wrapping_add_signed((word.cast_signed() >> bit) as isize);
            arriving[target] = arriving[target].max(unchecked);
            if target.abs_diff(at) > MAX_SHORT_JUMP {
                // The jump goes by way of a long one, as in Luau's own `expandJumps`.
                jumps.push((code.len() + 1, target));
                code.extend([with_offset(JUMP, 1), LONG_JUMP]);
                word = with_offset(word, -2);
            } else {
                jumps.push((code.len(), target));
            }
        }
        code.push(word);
        code.extend(&old[at + 1..at + instruction.words]);
        function.lines.resize(code.len(), old_lines[at]);
        at += instruction.words;
    }
    for (from, target) in jumps {
        code[from] = with_offset(code[from], landings[target] as i32 - from as i32 - 1);
    }
}

fn with_offset(jump: u32, offset: i32) -> u32 {
    let bit = Instruction::of(jump).offset_bit.expect("a jump has an offset");
    (jump & !(u32::MAX << bit)) | (offset << bit).cast_unsigned()
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::rc::Rc;

    use mlua::chunk::Compiler;
    use mlua::{Lua, VmState};
    use proptest::prelude::*;
    use proptest::sample::select;

    use super::*;

    const COSTLY: &[&str] = &[
        "if s < u then a = b end",
        "c = s >= u",
        "a = a + b",
        "a = a % 1000.5",
        "b = 7 - b",
        "b = -s",
        "u = s .. b",
        "t[b] = a",
        "t.x = b",
        "t[1] = b",
        "for i = s, 0 do end",
        // The branch that is not taken interrupts.
        "if s == t then type(s) end a = a + 1",
    ];
    const OTHERS: &[&str] = &[
        "a = math.max(a + 1, b * 2, -a) + math.floor(b / 3)",
        "a = select('#', a + 1, unpack({b - 1, ...})) + a",
        "t = {x = 1, y = true, z = nil}",
        "t = {x = a + 1, y = b}",
        "b = #s:rep(a % 2 + 1)",
        "c, b = pcall(math.abs, a - 1)",
        "c = a == 3 or u == 'x' or c == nil or a > b and a - 1 <= b",
        "if a % 17 == 0 then a = a + t end",
    ];
    const BLOCKS: &[&str] = &[
        "if a % 2 < 1 then @ else b = b + 1 end",
        "if c then a = a + 2 else @ end",
        "for i = 1, 3 do @ if a > 50 then break end end",
        "for _, v in ipairs({1, 2}) do @ end",
        "for _, v in pairs({1, 2}) do @ end",
        "for v in s:gmatch('.') do @ end",
        "do local n = 0 while n < 2 do n = n + 1 @ end end",
        "do local n = 0 repeat n = n + 1 @ until n > 1 end",
        "do local function f(...) @ end f(1, 2) end",
    ];

    fn compiled(body: &str) -> Vec<u8> {
        let text = format!(
            "local a, b, c, s, u, t = unpack({{1, 2, false, '12', '13', {{}}}}) {body} \
             return table.concat({{a, b, tostring(c), u, t.x}}, ' ')"
        );
        Compiler::new().set_optimization_level(0).compile(text).unwrap()
    }

    /// The result or the error with its line, and the number of interrupts. Each of them yields.
    fn run(bytecode: &[u8]) -> (Result<String, String>, usize) {
        let lua = Lua::new();
        let count = Rc::new(Cell::new(0));
        let counter = count.clone();
        lua.set_interrupt(move |_| {
            counter.update(|count| count + 1);
            // A resumed instruction is interrupted once more.
            Ok(if counter.get() % 2 == 1 { VmState::Yield } else { VmState::Continue })
        });
        let thread = lua.create_thread(lua.load(bytecode).into_function().unwrap()).unwrap();
        loop {
            if let Some(result) = thread.resume::<Option<String>>(()).transpose() {
                return (result.map_err(|error| error.to_string()), count.get() / 2);
            }
        }
    }

    fn statements() -> impl Strategy<Value = String> {
        let statement =
            prop_oneof![9 => select(COSTLY), 1 => select(OTHERS)].prop_map(str::to_owned);
        let nested = statement.prop_recursive(3, 60, 12, |inner| {
            (select(BLOCKS), prop::collection::vec(inner, 0..16))
                .prop_map(|(block, body)| block.replace('@', &body.join("\n")))
        });
        prop::collection::vec(nested, 1..20).prop_map(|all| all.join("\n"))
    }

    proptest! {
        #[test]
        fn a_script_keeps_its_result_and_the_line_of_its_error(body in statements()) {
            let plain = compiled(&body);
            prop_assert_eq!(run(&insert(&plain).unwrap()).0, run(&plain).0);
        }
    }

    #[test]
    fn every_costly_operator_is_interrupted() {
        for statement in COSTLY {
            let plain = compiled(&format!("{statement}\n").repeat(100 * MAX_UNCHECKED_OPERATORS));
            assert!(run(&plain).1 < 10, "{statement}");
            let (result, interrupts) = run(&insert(&plain).unwrap());
            assert!(result.is_ok() && interrupts >= 100, "{statement}: {result:?}, {interrupts}");
        }
    }

    /// The second word of such a call counts the calls, so each opcode occurs in it.
    #[test]
    fn the_calls_of_an_inner_function_stay_whole() {
        let calls = "b = #s:rep(a % 2 + 1) a = a + b\n".repeat(300);
        let plain = compiled(&format!("local function f() {calls} end f()"));
        let wanted = run(&plain).0.unwrap();
        assert_eq!(run(&insert(&plain).unwrap()).0, Ok(wanted));
    }

    #[test]
    #[ignore = "long"]
    fn every_kind_of_block_may_outgrow_a_short_jump() {
        for block in BLOCKS {
            for words in [7_990, 32_000, 40_000] {
                let plain = compiled(&block.replace('@', &"a = a + b\n".repeat(words)));
                let wanted = run(&plain).0.unwrap();
                assert_eq!(run(&insert(&plain).unwrap()).0, Ok(wanted), "{block}, {words}");
            }
        }
    }
}
