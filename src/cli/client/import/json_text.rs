//! Pure. Follows the strings and brackets of JSON text without parsing its values.

/// The place in a JSON text after the bytes seen so far.
#[derive(Default)]
pub(super) struct Position {
    /// The number of open brackets.
    pub(super) depth: u64,
    pub(super) is_in_string: bool,
    is_escaped: bool,
}

impl Position {
    pub(super) fn advance(&mut self, byte: u8) {
        match byte {
            _ if self.is_escaped => self.is_escaped = false,
            b'\\' if self.is_in_string => self.is_escaped = true,
            b'"' => self.is_in_string = !self.is_in_string,
            _ if self.is_in_string => {}
            b'[' | b'{' => self.depth += 1,
            b']' | b'}' => self.depth = self.depth.saturating_sub(1),
            _ => {}
        }
    }

    pub(super) fn is_outside(&self) -> bool {
        self.depth == 0 && !self.is_in_string
    }
}

/// Removes the white space between the tokens of valid JSON.
pub(super) fn compact(text: &str) -> String {
    let mut position = Position::default();
    let is_kept = |character: &char| {
        if let Ok(byte) = u8::try_from(*character) {
            position.advance(byte);
        }
        position.is_in_string || !character.is_ascii_whitespace()
    };
    text.chars().filter(is_kept).collect()
}
