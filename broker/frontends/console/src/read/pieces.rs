//! Reads the whole body of a message piece by piece. A small message may expand enormously, and as JSON again sixfold.

use std::io::{self, Cursor, Read};

use base64::{Engine as _, engine::general_purpose::STANDARD};
use bytes::Bytes;
use raftmq_remoting::{compression, message::MessageRecord};

/// Bytes of a body in one piece. A multiple of three, so that only the last piece has padding in Base64.
const PIECE_BYTES: u64 = 24 << 10;

/// How the pieces are written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Encoding {
    Raw,
    /// As the inside of a JSON string. Only for text.
    Json,
    Base64,
}

/// What is left to read of a body.
pub(crate) struct Pieces {
    rest: io::Take<Box<dyn Read + Send>>,
    /// The beginning of a character that the last piece has cut.
    carried: Vec<u8>,
    /// Memory that this holds beside the message. Unit: bytes.
    pub(crate) held_bytes: usize,
}

impl Pieces {
    fn new(reader: Box<dyn Read + Send>, bytes: u64, held_bytes: usize) -> Self {
        Self {
            rest: reader.take(bytes),
            carried: Vec::new(),
            held_bytes,
        }
    }

    fn of(bytes: Bytes, held_bytes: usize) -> Self {
        let length = bytes.len() as u64;
        Self::new(Box::new(Cursor::new(bytes)), length, held_bytes)
    }

    /// Returns the body as it is stored.
    pub(crate) fn stored(message: &MessageRecord) -> Self {
        Self::of(message.body.clone(), 0)
    }

    /// Returns the decompressed body, and whether it is UTF-8; `None` if it is damaged or longer than `bytes_max`.
    pub(crate) fn plain(message: &MessageRecord, bytes_max: usize) -> Option<(Self, bool)> {
        let (body, sys_flag) = (&message.body, message.sys_flag);
        if compression::name(sys_flag).is_none() {
            return (body.len() <= bytes_max)
                .then(|| (Self::stored(message), str::from_utf8(body).is_ok()));
        }
        // Most bodies take less memory than their decoder.
        let decoder_bytes = compression::decoder_bytes(sys_flag);
        let mut short = compression::plain_body(body, sys_flag, decoder_bytes.min(bytes_max))?;
        if !short.is_cut {
            short.bytes.shrink_to_fit();
            let (is_text, held) = (str::from_utf8(&short.bytes).is_ok(), short.bytes.len());
            return Some((Self::of(short.bytes.into(), held), is_text));
        }
        drop(short);
        let open = |bytes| {
            let decoder = compression::decoder(Cursor::new(body.clone()), sys_flag)?;
            Some(Self::new(decoder, bytes, decoder_bytes))
        };
        let (bytes, is_text) = open(bytes_max as u64 + 1)?.examine().ok()?;
        (bytes <= bytes_max as u64).then_some((open(bytes)?, is_text))
    }

    /// Reads everything, and returns its length and whether it is UTF-8.
    fn examine(mut self) -> io::Result<(u64, bool)> {
        let (mut bytes, mut is_text) = (0, true);
        loop {
            let piece = self.read()?;
            bytes += piece.len() as u64;
            is_text = is_text && self.characters(&piece).is_ok();
            if (piece.len() as u64) < PIECE_BYTES {
                return Ok((bytes, is_text && self.carried.is_empty()));
            }
        }
    }

    /// Returns how many bytes of the body have not been read.
    pub(crate) fn bytes_left(&self) -> u64 {
        self.rest.limit()
    }

    /// Returns the next piece. May take long, so it must not run on a thread that serves connections.
    pub(crate) fn next(&mut self, encoding: Encoding) -> io::Result<Vec<u8>> {
        let piece = self.read()?;
        if piece.is_empty() && self.bytes_left() > 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        Ok(match encoding {
            Encoding::Raw => piece,
            Encoding::Base64 => STANDARD.encode(piece).into_bytes(),
            Encoding::Json => {
                let quoted = serde_json::to_vec(&self.characters(&piece)?)?;
                quoted[1..quoted.len() - 1].to_vec()
            }
        })
    }

    fn read(&mut self) -> io::Result<Vec<u8>> {
        let mut piece = Vec::with_capacity(self.bytes_left().min(PIECE_BYTES) as usize);
        (&mut self.rest).take(PIECE_BYTES).read_to_end(&mut piece)?;
        Ok(piece)
    }

    /// Returns the characters that end in this piece. Fails if they are not UTF-8.
    fn characters(&mut self, piece: &[u8]) -> io::Result<String> {
        let mut bytes = std::mem::take(&mut self.carried);
        bytes.extend_from_slice(piece);
        if let Err(error) = str::from_utf8(&bytes)
            && error.error_len().is_none()
        {
            self.carried = bytes.split_off(error.valid_up_to());
        }
        String::from_utf8(bytes).map_err(io::Error::other)
    }
}
