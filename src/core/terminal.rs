//! The size of a terminal. Pure.

use std::str::FromStr;

/// The maximum number of columns or rows. No screen has more, and programs allocate memory for each cell.
pub const SIDE_MAX: u16 = 10_000;

/// A terminal's size.
#[derive(Clone, Copy, PartialEq, Eq, Debug, minicbor::Encode, minicbor::Decode)]
#[cbor(map)]
pub struct Size {
    #[n(0)]
    pub columns: u16,
    #[n(1)]
    pub rows: u16,
}

impl Default for Size {
    /// The classic terminal size, which programs assume by default.
    fn default() -> Self {
        Self { columns: 80, rows: 24 }
    }
}

impl std::fmt::Display for Size {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}x{}", self.columns, self.rows)
    }
}

impl FromStr for Size {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let side = |text: &str| text.trim().parse().ok().filter(|side| (1..=SIDE_MAX).contains(side));
        let parts = text.split_once(['x', 'X']).and_then(|(columns, rows)| Some((side(columns)?, side(rows)?)));
        let (columns, rows) = parts.ok_or_else(|| {
            format!("invalid terminal size `{text}`: expected COLUMNSxROWS, such as `80x24`, each from 1 to {SIDE_MAX}")
        })?;
        Ok(Self { columns, rows })
    }
}
