//! Decodes a file as text: UTF-8, or the UTF-16 that some editors write. Pure.

/// Why bytes cannot be decoded as text without guessing.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum EncodingError {
    /// Binary data, such as a program, an archive or an image.
    #[error("it is not a text file")]
    NoText,
    /// Most likely a legacy code page, which cannot be identified from the bytes.
    #[error("line {line} is not UTF-8: it contains the byte 0x{byte:02X}; save the file as UTF-8")]
    NotUtf8 {
        /// Counted from 1.
        line: usize,
        /// The first invalid byte.
        byte: u8,
    },
    /// UTF-16 with an incomplete character.
    #[error("it is invalid UTF-16; save the file as UTF-8")]
    DamagedUtf16,
    /// Files are practically never saved as UTF-32 on purpose.
    #[error("it is UTF-32; save the file as UTF-8")]
    Utf32,
}

/// The text in `bytes`, without a byte order mark.
pub fn decode(bytes: &[u8]) -> Result<String, EncodingError> {
    match bytes {
        [0xff, 0xfe, 0, 0, ..] | [0, 0, 0xfe, 0xff, ..] => Err(EncodingError::Utf32),
        [0xff, 0xfe, rest @ ..] => utf16(rest, u16::from_le_bytes),
        [0xfe, 0xff, rest @ ..] => utf16(rest, u16::from_be_bytes),
        [0xef, 0xbb, 0xbf, rest @ ..] => utf8(rest),
        // Without a byte order mark, the first character shows the order, because it is ASCII (YAML 1.2, 5.2).
        [b' '..=b'~', 0, ..] if bytes.len().is_multiple_of(2) => utf16(bytes, u16::from_le_bytes),
        [0, b' '..=b'~', ..] if bytes.len().is_multiple_of(2) => utf16(bytes, u16::from_be_bytes),
        _ => utf8(bytes),
    }
}

/// Percent-decodes part of a URL: `a%20b` becomes `a b`.
pub fn unescaped(text: &str) -> String {
    percent_encoding::percent_decode_str(text).decode_utf8_lossy().into_owned()
}

fn utf16(bytes: &[u8], unit: fn([u8; 2]) -> u16) -> Result<String, EncodingError> {
    let (units, []) = bytes.as_chunks::<2>() else { return Err(EncodingError::DamagedUtf16) };
    let characters = char::decode_utf16(units.iter().map(|pair| unit(*pair)));
    characters.collect::<Result<_, _>>().map_err(|_| EncodingError::DamagedUtf16)
}

fn utf8(bytes: &[u8]) -> Result<String, EncodingError> {
    std::str::from_utf8(bytes).map(str::to_owned).map_err(|error| {
        let (good, bad) = bytes.split_at(error.valid_up_to());
        match bad.first() {
            Some(byte) if !bytes.contains(&0) => {
                EncodingError::NotUtf8 { line: 1 + good.iter().filter(|byte| **byte == b'\n').count(), byte: *byte }
            }
            _ => EncodingError::NoText,
        }
    })
}
