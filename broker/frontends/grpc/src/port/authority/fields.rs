//! Follows the header blocks of a connection (HPACK, RFC 7541), and overwrites the values of `:authority`.
//!
//! The client and `h2` each keep a table of recent fields, which are numbered from the newest and dropped by their
//! decoded size. A mask never decodes to more bytes than its value. So `h2` has every entry that the client still has,
//! under the same number.

use super::take;

const NAME: &[u8] = b":authority";
const HUFFMAN_NAME: &[u8] = &[0xb8, 0x3b, 0x53, 0x39, 0xec, 0x32, 0x7d, 0x7f];
/// The index of that name in the static table, and that of the newest entry of the dynamic one.
const NAME_INDEX: u32 = 1;
const NEWEST_INDEX: u32 = 62;
/// The Huffman code of `~`. No character of a URI has a longer one.
const TILDE: u32 = 0x1ffd;
const TILDE_BITS: u64 = 13;
/// The Huffman code of `X`, which has 8 bits.
const LETTER: u32 = 0xfc;

#[derive(Default)]
pub(super) struct Fields {
    next: Next,
    /// Whether the current field has the name, as far as that is read, and whether it enters the table.
    is_authority: bool,
    is_added: bool,
    /// Of the current string.
    is_huffman: bool,
    /// A bit for each entry of the dynamic table that has the name, from the newest. Its 4 KiB hold at most 128.
    table: u128,
}

/// What the next byte belongs to.
#[derive(Clone, Copy, Default)]
enum Next {
    #[default]
    Field,
    /// The first byte of a string.
    Length(Part),
    /// A further byte of an integer.
    Integer {
        meaning: Meaning,
        sum: u32,
        shift: u32,
    },
    Text {
        part: Part,
        length: usize,
        left: usize,
    },
}

#[derive(Clone, Copy)]
enum Part {
    Name,
    Value,
}

#[derive(Clone, Copy)]
enum Meaning {
    /// The index of a whole field, or a size of the table. Nothing follows.
    Alone,
    NameIndex,
    Length(Part),
}

impl Fields {
    /// Takes the next bytes of the header blocks, which may be cut anywhere.
    pub(super) fn mask(&mut self, mut bytes: &mut [u8]) {
        while let Some(&byte) = bytes.first() {
            self.next = match self.next {
                Next::Field => self.begin_field(byte),
                Next::Length(part) => {
                    self.is_huffman = byte & 0x80 != 0;
                    self.begin_integer(Meaning::Length(part), byte, 0x7f)
                }
                Next::Integer {
                    meaning,
                    sum,
                    shift,
                } => {
                    // `h2` closes the connection long before these overflow.
                    let sum = sum.saturating_add(u32::from(byte & 0x7f).unbounded_shl(shift));
                    match byte & 0x80 {
                        0 => self.end_integer(meaning, sum),
                        _ => Next::Integer {
                            meaning,
                            sum,
                            shift: shift.saturating_add(7),
                        },
                    }
                }
                Next::Text {
                    part,
                    length,
                    mut left,
                } => {
                    let start = length - left;
                    self.read_text(part, length, start, take(&mut bytes, &mut left));
                    self.next = self.rest_of_text(part, length, left);
                    continue;
                }
            };
            take(&mut bytes, &mut 1);
        }
    }

    fn begin_field(&mut self, byte: u8) -> Next {
        let (meaning, prefix) = match byte {
            0x80.. => (Meaning::Alone, 0x7f),
            0x40.. => (Meaning::NameIndex, 0x3f),
            0x20.. => (Meaning::Alone, 0x1f),
            _ => (Meaning::NameIndex, 0x0f),
        };
        self.is_added = byte & 0xc0 == 0x40;
        self.begin_integer(meaning, byte, prefix)
    }

    fn begin_integer(&mut self, meaning: Meaning, byte: u8, prefix: u8) -> Next {
        match byte & prefix == prefix {
            true => Next::Integer {
                meaning,
                sum: prefix.into(),
                shift: 0,
            },
            false => self.end_integer(meaning, (byte & prefix).into()),
        }
    }

    fn end_integer(&mut self, meaning: Meaning, value: u32) -> Next {
        match meaning {
            Meaning::Alone => Next::Field,
            Meaning::NameIndex if value == 0 => Next::Length(Part::Name),
            Meaning::NameIndex => {
                self.is_authority = match value.checked_sub(NEWEST_INDEX) {
                    Some(age) => self.table.unbounded_shr(age) & 1 == 1,
                    None => value == NAME_INDEX,
                };
                Next::Length(Part::Value)
            }
            Meaning::Length(part) => {
                let length = value as usize;
                if let Part::Name = part {
                    self.is_authority = length == self.name().len();
                }
                self.rest_of_text(part, length, length)
            }
        }
    }

    /// `piece` begins at `start` in a string of `length` bytes.
    fn read_text(&mut self, part: Part, length: usize, start: usize, piece: &mut [u8]) {
        match part {
            _ if !self.is_authority => {}
            Part::Name => self.is_authority = self.name()[start..].starts_with(piece),
            Part::Value if self.is_huffman => {
                for (at, byte) in (start..).zip(piece) {
                    *byte = huffman_mask(length, at);
                }
            }
            Part::Value => piece.fill(b'~'),
        }
    }

    fn rest_of_text(&mut self, part: Part, length: usize, left: usize) -> Next {
        match part {
            _ if left > 0 => Next::Text { part, length, left },
            Part::Name => Next::Length(Part::Value),
            Part::Value => {
                if self.is_added {
                    self.table = self.table << 1 | u128::from(self.is_authority);
                }
                Next::Field
            }
        }
    }

    fn name(&self) -> &'static [u8] {
        if self.is_huffman { HUFFMAN_NAME } else { NAME }
    }
}

/// Returns a byte of the host name with the fewest characters whose code has `length` bytes: tildes, then a letter if
/// a whole byte is left, then the ones that pad every code.
fn huffman_mask(length: usize, at: usize) -> u8 {
    let (all, first) = (8 * length as u64, 8 * at as u64);
    let spare = all % TILDE_BITS;
    let code = |start: u64| match start < all - spare {
        true => TILDE,
        false if spare >= 8 => LETTER << (TILDE_BITS - 8) | 0x1f,
        false => 0x1fff,
    };
    // A byte lies within two codes.
    let offset = first % TILDE_BITS;
    let start = first - offset;
    let both = code(start) << TILDE_BITS | code(start + TILDE_BITS);
    (both >> (2 * TILDE_BITS - 8 - offset)) as u8
}
