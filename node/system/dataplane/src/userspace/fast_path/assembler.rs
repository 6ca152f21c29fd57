//! An assembler for the few BPF instructions that the XDP program needs (RFC 9669).

use std::os::fd::RawFd;

/// A register. Calls take their arguments from `R1` on, return in `R0`, and preserve `R6` to `R9`.
#[derive(Clone, Copy)]
pub(super) enum Register {
    R0,
    R1,
    R2,
    R3,
    R4,
    R6 = 6,
    R7,
    R8,
    R9,
    /// The end of the stack.
    Stack,
}

/// The second operand of an instruction.
#[derive(Clone, Copy)]
pub(super) enum Operand {
    Register(Register),
    Constant(i32),
}

impl From<Register> for Operand {
    fn from(register: Register) -> Self {
        Self::Register(register)
    }
}

impl From<i32> for Operand {
    fn from(constant: i32) -> Self {
        Self::Constant(constant)
    }
}

/// Operations on 64 bits (RFC 9669 §4.1).
#[derive(Clone, Copy)]
pub(super) enum Operation {
    Add = 0x07,
    And = 0x57,
    ShiftLeft = 0x67,
    ShiftRight = 0x77,
    Move = 0xb7,
}

/// Unsigned comparisons (RFC 9669 §4.3).
#[derive(Clone, Copy)]
pub(super) enum Condition {
    Equal = 0x15,
    Above = 0x25,
    Unequal = 0x55,
    Below = 0xa5,
}

/// Sizes of memory accesses (RFC 9669 §5).
#[derive(Clone, Copy)]
pub(super) enum Size {
    Word = 0x00,
    Half = 0x08,
    Byte = 0x10,
}

/// The target of jumps.
#[derive(Clone, Copy)]
pub(super) struct Label(usize);

/// A program under construction. All jumps lead forwards.
#[derive(Default)]
pub(super) struct Assembler {
    code: Vec<[u8; 8]>,
    /// For each label, the positions of the jumps to it.
    jumps: Vec<Vec<usize>>,
}

impl Assembler {
    pub(super) fn label(&mut self) -> Label {
        self.jumps.push(Vec::new());
        Label(self.jumps.len() - 1)
    }

    /// Makes the next instruction the target of all jumps to a label so far.
    pub(super) fn place(&mut self, label: Label) {
        for jump in self.jumps[label.0].drain(..) {
            let distance = i16::try_from(self.code.len() - jump - 1).expect("a short program");
            self.code[jump][2..4].copy_from_slice(&distance.to_ne_bytes());
        }
    }

    pub(super) fn compute(&mut self, what: Operation, to: Register, with: impl Into<Operand>) {
        self.with_operand(what as u8, to, with.into());
    }

    pub(super) fn set(&mut self, to: Register, value: impl Into<Operand>) {
        self.compute(Operation::Move, to, value);
    }

    /// Sets a register to an address in the stack.
    pub(super) fn set_to_stack(&mut self, to: Register, offset: i16) {
        self.set(to, Register::Stack);
        self.compute(Operation::Add, to, i32::from(offset));
    }

    /// Sets a register to a map (RFC 9669 §5.4.1).
    pub(super) fn set_to_map(&mut self, to: Register, map: RawFd) {
        self.emit(0x18, (to as u8, 1), 0, map);
        self.emit(0, (0, 0), 0, 0);
    }

    pub(super) fn load(&mut self, size: Size, to: Register, (from, offset): (Register, i16)) {
        self.emit(0x61 | size as u8, (to as u8, from as u8), offset, 0);
    }

    /// Loads 16 bits in network byte order.
    pub(super) fn load_be16(&mut self, to: Register, from: (Register, i16)) {
        self.load(Size::Half, to, from);
        self.emit(0xdc, (to as u8, 0), 0, 16);
    }

    /// Stores 32 bits in the stack.
    pub(super) fn store(&mut self, offset: i16, value: impl Into<Operand>) {
        let stack = Register::Stack as u8;
        match value.into() {
            Operand::Register(from) => self.emit(0x63, (stack, from as u8), offset, 0),
            Operand::Constant(constant) => self.emit(0x62, (stack, 0), offset, constant),
        }
    }

    /// Stores 64 zero bits in the stack.
    pub(super) fn clear(&mut self, offset: i16) {
        self.emit(0x7a, (Register::Stack as u8, 0), offset, 0);
    }

    pub(super) fn jump_if(
        &mut self,
        left: Register,
        condition: Condition,
        right: impl Into<Operand>,
        to: Label,
    ) {
        self.jumps[to.0].push(self.code.len());
        self.with_operand(condition as u8, left, right.into());
    }

    pub(super) fn jump(&mut self, to: Label) {
        self.jumps[to.0].push(self.code.len());
        self.emit(0x05, (0, 0), 0, 0);
    }

    /// Calls a helper function of the kernel.
    pub(super) fn call(&mut self, helper: i32) {
        self.emit(0x85, (0, 0), 0, helper);
    }

    pub(super) fn exit(&mut self) {
        self.emit(0x95, (0, 0), 0, 0);
    }

    pub(super) fn finish(self) -> Vec<[u8; 8]> {
        debug_assert!(self.jumps.iter().all(Vec::is_empty), "a label is missing");
        self.code
    }

    fn with_operand(&mut self, opcode: u8, to: Register, operand: Operand) {
        match operand {
            Operand::Register(from) => self.emit(opcode | 0x08, (to as u8, from as u8), 0, 0),
            Operand::Constant(constant) => self.emit(opcode, (to as u8, 0), 0, constant),
        }
    }

    fn emit(&mut self, opcode: u8, (to, from): (u8, u8), offset: i16, constant: i32) {
        let registers = match cfg!(target_endian = "little") {
            true => from << 4 | to,
            false => to << 4 | from,
        };
        let [a, b] = offset.to_ne_bytes();
        let [c, d, e, f] = constant.to_ne_bytes();
        self.code.push([opcode, registers, a, b, c, d, e, f]);
    }
}
