//! [`Nesting`]: keeps a decoder within the limits of depth and of stack.

use super::error::MAX_DEPTH;

/// Maximum stack space that decoding may use: a quarter of a thread's default stack. The limit on nesting alone does
/// not protect the stack, because unoptimised code needs many KiB for one level of an enum with many variants.
const MAX_STACK_BYTES: usize = 512 << 10;

/// Depth of the value that is being decoded.
#[derive(Debug)]
pub struct Nesting {
    depth: usize,
    /// Address on the stack at which decoding began.
    stack_start: usize,
    is_too_deep: bool,
}

impl Nesting {
    /// Begins a value at this place of the stack.
    #[must_use]
    pub fn begin() -> Self {
        Self {
            depth: 0,
            stack_start: stack_position(),
            is_too_deep: false,
        }
    }

    /// Begins a level. Returns `false` if that would exceed a limit.
    pub fn enter(&mut self) -> bool {
        let stack_bytes = self.stack_start.abs_diff(stack_position());
        if self.depth == MAX_DEPTH || stack_bytes > MAX_STACK_BYTES {
            self.is_too_deep = true;
            return false;
        }
        self.depth += 1;
        true
    }

    /// Ends the level that [`Self::enter`] began.
    pub const fn leave(&mut self) {
        self.depth -= 1;
    }

    /// Whether [`Self::enter`] has refused a level.
    #[must_use]
    pub const fn is_too_deep(&self) -> bool {
        self.is_too_deep
    }
}

/// Address near the top of this thread's stack.
fn stack_position() -> usize {
    let marker = 0_u8;
    std::ptr::from_ref(std::hint::black_box(&marker)).addr()
}
