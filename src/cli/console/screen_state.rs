//! Tracks the terminal modes that a program changes, and filters its terminal queries. Pure.
//!
//! The escape sequences are those of ECMA-48 and xterm ("XTerm Control Sequences").

use std::collections::BTreeMap;

/// The longest sequence that is parsed. Only sequences that carry data, such as images, are longer.
const SEQUENCE_MAX: usize = 4_096;

const ESCAPE: u8 = 0x1b;
const BELL: u8 = 0x07;

/// Private modes that are enabled by default: line wrap and cursor visibility.
const ON_AT_FIRST: [u16; 2] = [7, 25];

/// Modes that switch to the alternate screen.
const OTHER_SCREENS: [u16; 3] = [47, 1047, 1049];

/// The terminal state, as derived from a program's output.
#[derive(Debug, Default)]
pub(crate) struct ScreenState {
    /// The current incomplete sequence.
    sequence: Vec<u8>,
    /// The private modes that the program set or reset.
    modes: BTreeMap<u16, bool>,
    /// The sequences that undo the other changes, by setting.
    undo: BTreeMap<&'static str, &'static [u8]>,
}

impl ScreenState {
    /// Records the output's effect on the terminal and returns the bytes to print. Queries are removed from replayed
    /// output (`is_old`), because the terminal's responses would become input to whichever program reads it now.
    pub(crate) fn pass(&mut self, bytes: &[u8], is_old: bool) -> Vec<u8> {
        let mut shown = Vec::with_capacity(bytes.len());
        for byte in bytes {
            if self.sequence.is_empty() && *byte != ESCAPE {
                shown.push(*byte);
                continue;
            }
            self.sequence.push(*byte);
            if is_whole(&self.sequence) || self.sequence.len() >= SEQUENCE_MAX {
                let sequence = std::mem::take(&mut self.sequence);
                self.take_note(&sequence);
                if !(is_old && is_question(&sequence)) {
                    shown.extend(sequence);
                }
            }
        }
        shown
    }

    /// Returns the sequences that restore the terminal.
    pub(crate) fn undone(&mut self) -> Vec<u8> {
        self.sequence.clear();
        let mut text: Vec<u8> = std::mem::take(&mut self.undo).into_values().flatten().copied().collect();
        let modes = std::mem::take(&mut self.modes);
        let changed = modes.into_iter().filter(|(mode, is_on)| ON_AT_FIRST.contains(mode) != *is_on);
        // Leave the alternate screen last, so that the shell's screen is not affected.
        let (last, first): (Vec<_>, Vec<_>) = changed.partition(|(mode, _)| OTHER_SCREENS.contains(mode));
        for (mode, is_on) in first.into_iter().chain(last) {
            text.extend(format!("\x1b[?{mode}{}", if is_on { 'l' } else { 'h' }).bytes());
        }
        text
    }

    fn take_note(&mut self, sequence: &[u8]) {
        let mut put = |about: &'static str, undo: Option<&'static [u8]>| match undo {
            Some(undo) => drop(self.undo.insert(about, undo)),
            None => drop(self.undo.remove(about)),
        };
        match sequence {
            [ESCAPE, b'c'] => {
                self.undo.clear();
                self.modes.clear();
            }
            [ESCAPE, b'='] => put("keypad", Some(b"\x1b>")),
            [ESCAPE, b'>'] => put("keypad", None),
            [ESCAPE, b'(', set] => put("characters", Some(&b"\x1b(B"[..]).filter(|_| *set != b'B')),
            [ESCAPE, b'[', b'?', modes @ .., how @ (b'h' | b'l')] => {
                for mode in String::from_utf8_lossy(modes).split(';').filter_map(|mode| mode.parse().ok()) {
                    self.modes.insert(mode, *how == b'h');
                }
            }
            // Setting the scroll region moves the cursor, so save and restore the cursor.
            [ESCAPE, b'[', region @ .., b'r'] if region.iter().all(|byte| byte.is_ascii_digit() || *byte == b';') => {
                put("region", Some(&b"\x1b7\x1b[r\x1b8"[..]).filter(|_| !region.is_empty()));
            }
            [ESCAPE, b'[', b'>', b'4', b';', level @ .., b'm'] => {
                put("keys", Some(&b"\x1b[>4m"[..]).filter(|_| !matches!(level, [] | [b'0'])));
            }
            [ESCAPE, b'[', style @ .., b'm'] if style.first() != Some(&b'>') => {
                put("style", Some(&b"\x1b[m"[..]).filter(|_| !matches!(style, [] | [b'0'])));
            }
            _ => {}
        }
    }
}

/// Whether a sequence is complete.
fn is_whole(sequence: &[u8]) -> bool {
    match sequence {
        [ESCAPE] => false,
        [ESCAPE, b'['] => false,
        [ESCAPE, b'[', .., last] => (0x40..=0x7e).contains(last),
        // Control strings: OSC, DCS, SOS, PM and APC.
        [ESCAPE, b']' | b'P' | b'X' | b'^' | b'_', rest @ ..] => {
            rest.ends_with(&[BELL]) || rest.ends_with(&[ESCAPE, b'\\'])
        }
        [.., last] => !(0x20..=0x2f).contains(last),
        [] => true,
    }
}

/// Whether a terminal responds to the sequence.
fn is_question(sequence: &[u8]) -> bool {
    match sequence {
        [ESCAPE, b'Z'] => true,
        [ESCAPE, b'[', parameters @ .., last] => match last {
            b'n' => parameters.first() != Some(&b'>'),
            b'c' | b'x' => true,
            b'p' => parameters.ends_with(b"$"),
            b'q' => parameters.first() == Some(&b'>'),
            b'u' => parameters == b"?",
            b't' => {
                let first = String::from_utf8_lossy(parameters).split(';').next().and_then(|first| first.parse().ok());
                first.is_some_and(|first: u16| matches!(first, 11 | 13..=16 | 18..=21))
            }
            _ => false,
        },
        [ESCAPE, b']', text @ ..] => text.windows(2).any(|pair| pair == b";?"),
        [ESCAPE, b'P', text @ ..] => text.starts_with(b"$q") || text.starts_with(b"+q"),
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_shown_again_asks_nothing() {
        let questions = [
            "\x1b[6n",
            "\x1b[c",
            "\x1b[>0c",
            "\x1b]11;?\x07",
            "\x1b]10;?\x1b\\",
            "\x1bP+q544e\x1b\\",
            "\x1b[?12$p",
            "\x1b[>q",
            "\x1b[14t",
        ];
        for question in questions {
            let text = format!("a\x1b[1;31mb{question}c\x1b]0;title\x07");
            for cut in 0..text.len() {
                let mut screen = ScreenState::default();
                let (first, second) = text.as_bytes().split_at(cut);
                let shown = [screen.pass(first, true), screen.pass(second, true)].concat();
                assert_eq!(
                    String::from_utf8(shown).unwrap(),
                    "a\x1b[1;31mbc\x1b]0;title\x07",
                    "{question:?} cut at {cut}"
                );
                let mut live = ScreenState::default();
                assert_eq!([live.pass(first, false), live.pass(second, false)].concat(), text.as_bytes());
            }
        }
    }

    #[test]
    fn the_terminal_is_given_back_as_it_was() {
        let mut screen = ScreenState::default();
        screen.pass(b"\x1b[?1049h\x1b[?1;2004h\x1b[?25l\x1b=\x1b[2;20r\x1b[1m", false);
        let undone = String::from_utf8(screen.undone()).unwrap();
        assert_eq!(undone, "\x1b>\x1b7\x1b[r\x1b8\x1b[m\x1b[?1l\x1b[?25h\x1b[?2004l\x1b[?1049l");
        assert_eq!(screen.undone(), b"", "once is enough");
        // A program that cleans up after itself leaves nothing to do.
        screen.pass(b"\x1b[?1049h\x1b[?25l text \x1b[0m\x1b[?25h\x1b[?1049l", false);
        assert_eq!(screen.undone(), b"");
    }

    #[test]
    fn any_bytes_come_out_as_they_went_in() {
        let mut screen = ScreenState::default();
        let bytes: Vec<u8> = (0..20_000_u32).map(|at| (at.wrapping_mul(2_654_435_761) >> 13) as u8).collect();
        let mut shown: Vec<u8> = bytes.chunks(7).flat_map(|piece| screen.pass(piece, false)).collect();
        shown.extend(&screen.sequence);
        assert!(shown == bytes);
    }
}
