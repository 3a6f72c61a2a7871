//! A client that writes its own frames, and the server of `h2` as the judge.

use std::collections::VecDeque;

use futures::FutureExt as _;
use tokio::io::{join, sink};

use super::*;

const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
const DATA: u8 = 0x0;
const SETTINGS: u8 = 0x4;
const END_STREAM: u8 = 0x1;
const END_HEADERS: u8 = 0x4;
const TABLE_BYTES: usize = 4096;

/// `h2` refuses each of these.
const REFUSED: [&str; 9] = [
    "127.0.0.1:8081,127.0.0.1:8082,127.0.0.1:8083",
    "10.0.0.1:8081;10.0.0.2:8081",
    "[::1]:8081,[::1]:8082",
    "[::]:1,[::]:2",
    "[fe80::1%25eth0]:8081,[fe80::2%25eth0]:8081",
    "::1:8081",
    "run%2Fbroker.sock",
    "/run/broker.sock",
    "[",
];

/// The characters whose Huffman codes have up to 13 bits, in the order of these codes. Source: RFC 7541, appendix B.
const CODES: [(usize, &str); 8] = [
    (5, "012aceiost"),
    (6, " %-./3456789=A_bdfghlmnpru"),
    (7, ":BCDEFGHIJKLMNOPQRSTUVWYjkqvwxyz"),
    (8, "&*,;XZ"),
    (10, "!\"()?"),
    (11, "'+|"),
    (12, "#>"),
    (13, "\0$@[]~"),
];

fn huffman(text: &str) -> Vec<u8> {
    let mut bits = Vec::new();
    for character in text.chars() {
        let (mut first, mut last_width) = (0, 0);
        for (width, characters) in CODES {
            first <<= width - last_width;
            if let Some(at) = characters.find(character) {
                bits.extend((0..width).rev().map(|bit| ((first + at) >> bit & 1) as u8));
                break;
            }
            (first, last_width) = (first + characters.len(), width);
        }
    }
    bits.resize(bits.len().next_multiple_of(8), 1);
    let byte = |bits: &[u8]| bits.iter().fold(0, |byte, bit| byte << 1 | bit);
    bits.chunks(8).map(byte).collect()
}

struct Random(u64);

impl Random {
    fn below(&mut self, limit: usize) -> usize {
        self.0 = self.0.wrapping_mul(6_364_136_223_846_793_005);
        self.0 = self.0.wrapping_add(1_442_695_040_888_963_407);
        (self.0 >> 33) as usize % limit
    }

    fn flip(&mut self) -> bool {
        self.below(2) == 0
    }

    fn pick<T: Copy>(&mut self, choices: &[T]) -> T {
        choices[self.below(choices.len())]
    }

    fn text(&mut self, alphabet: &str, longest: usize) -> String {
        (0..=self.below(longest))
            .map(|_| char::from(self.pick(alphabet.as_bytes())))
            .collect()
    }
}

type Field = (String, String);

/// What must reach the server unchanged.
#[derive(Debug, PartialEq)]
struct Call {
    path: String,
    metadata: Vec<Field>,
    body: Vec<u8>,
}

/// Chooses at random among all ways to encode a call.
struct Client {
    random: Random,
    table: VecDeque<Field>,
    table_bytes: usize,
    sent: Vec<u8>,
    calls: Vec<Call>,
}

impl Client {
    fn new(seed: u64) -> Self {
        let mut client = Self {
            random: Random(seed),
            table: VecDeque::new(),
            table_bytes: TABLE_BYTES,
            sent: PREFACE.to_vec(),
            calls: Vec::new(),
        };
        client.frame(SETTINGS, 0, 0, &[]);
        client
    }

    fn call(&mut self, authority: &str) {
        let path = format!("/{}", self.random.text("ab", 3));
        let mut fields = vec![
            (":method".to_owned(), "POST".to_owned()),
            (":scheme".to_owned(), "http".to_owned()),
            (":path".to_owned(), path.clone()),
        ];
        let place = self.random.below(4);
        fields.insert(place, (":authority".to_owned(), authority.to_owned()));
        let mut metadata = Vec::new();
        // The first two are as long as `:authority`, plain and coded.
        for name in ["xauthority", "x-mq-region", "x-mq-client-id"] {
            let longest = self.random.pick(&[1, 2, 300]);
            let value = self.random.text("a:[", longest);
            metadata.push((name.to_owned(), value[1..].to_owned()));
        }
        // The oldest entry is the first that a table which is out of step would lack.
        let oldest = self.table.iter().rfind(|(name, _)| !name.starts_with(':'));
        metadata.splice(..0, oldest.cloned());
        let mut block = Vec::new();
        if self.random.below(20) == 0 {
            self.table_bytes = self.random.pick(&[0, 200, 1000, TABLE_BYTES]);
            integer(&mut block, 0x20, 0x1f, self.table_bytes);
            self.evict();
        }
        for field in fields.iter().chain(&metadata) {
            self.field(&mut block, field);
        }
        let stream = 2 * self.calls.len() as u32 + 1;
        self.headers(stream, &block);
        // A body that looks like headers, in a frame with the same flag for padding.
        self.frame(DATA, PADDED | END_STREAM, stream, &[&[1], &*block, &[0]]);
        metadata.sort();
        self.calls.push(Call {
            path,
            metadata,
            body: block,
        });
    }

    fn field(&mut self, block: &mut Vec<u8>, field: &Field) {
        let known = self.table.iter().rposition(|entry| entry == field);
        if let Some(age) = known.filter(|_| self.random.below(4) > 0) {
            return integer(block, 0x80, 0x7f, 62 + age);
        }
        let mut names = vec![0];
        names.extend((field.0 == ":authority").then_some(1));
        let named = self.table.iter().rposition(|entry| entry.0 == field.0);
        names.extend(named.map(|age| 62 + age));
        let name = self.random.pick(&names);
        let kinds = [(0x40, 0x3f), (0x40, 0x3f), (0x00, 0x0f), (0x10, 0x0f)];
        let (kind, prefix) = self.random.pick(&kinds);
        integer(block, kind, prefix, name);
        if name == 0 {
            self.string(block, &field.0);
        }
        self.string(block, &field.1);
        if kind == 0x40 {
            self.table.push_front(field.clone());
            self.evict();
        }
    }

    fn evict(&mut self) {
        let size = |(name, value): &Field| 32 + name.len() + value.len();
        while self.table.iter().map(size).sum::<usize>() > self.table_bytes {
            self.table.pop_back();
        }
    }

    fn string(&mut self, block: &mut Vec<u8>, text: &str) {
        let (flag, bytes) = match self.random.flip() {
            true => (0x80, huffman(text)),
            false => (0x00, text.into()),
        };
        integer(block, flag, 0x7f, bytes.len());
        block.extend(bytes);
    }

    fn headers(&mut self, stream: u32, mut block: &[u8]) {
        let mut fragments = Vec::new();
        for _ in 0..self.random.below(4) {
            let (fragment, rest) = block.split_at(self.random.below(block.len() + 1));
            fragments.push(fragment);
            block = rest;
        }
        fragments.push(block);
        for (at, fragment) in fragments.iter().enumerate() {
            let is_last = at + 1 == fragments.len();
            let options = self.random.pick(&[0, PADDED, PRIORITY, PADDED | PRIORITY]);
            let flags = options | if is_last { END_HEADERS } else { 0 };
            if at > 0 {
                // Here the options mean nothing.
                self.frame(CONTINUATION, flags, stream, &[fragment]);
                continue;
            }
            let (mut before, mut after) = (Vec::new(), Vec::new());
            if options & PADDED != 0 {
                after = vec![0; self.random.pick(&[0, 1, 255])];
                before.push(after.len() as u8);
            }
            if options & PRIORITY != 0 {
                before.extend([0, 0, 0, 0, 0x41]);
            }
            self.frame(HEADERS, flags, stream, &[&before, fragment, &after]);
        }
    }

    fn frame(&mut self, kind: u8, flags: u8, stream: u32, parts: &[&[u8]]) {
        let payload = parts.concat();
        self.sent.extend(&(payload.len() as u32).to_be_bytes()[1..]);
        self.sent.extend([kind, flags]);
        self.sent.extend(stream.to_be_bytes());
        self.sent.extend(payload);
    }

    /// Returns the server's end, whose reads have at most `longest` bytes.
    fn wire(&self, longest: usize) -> Wire {
        Wire {
            bytes: self.sent.clone().into(),
            random: Random(self.random.0),
            longest,
        }
    }
}

fn integer(block: &mut Vec<u8>, flags: u8, prefix: u8, value: usize) {
    let Some(mut rest) = value.checked_sub(prefix.into()) else {
        return block.push(flags | value as u8);
    };
    block.push(flags | prefix);
    while rest >= 0x80 {
        block.push(0x80 | rest as u8);
        rest >>= 7;
    }
    block.push(rest as u8);
}

/// Stays open after its last byte.
struct Wire {
    bytes: VecDeque<u8>,
    random: Random,
    longest: usize,
}

impl AsyncRead for Wire {
    fn poll_read(
        self: Pin<&mut Self>,
        _: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let wire = self.get_mut();
        if wire.bytes.is_empty() {
            return Poll::Pending;
        }
        let count = 1 + wire.random.below(wire.longest);
        let count = count.min(wire.bytes.len()).min(buffer.remaining());
        buffer.put_slice(&wire.bytes.drain(..count).collect::<Vec<_>>());
        Poll::Ready(Ok(()))
    }
}

/// Returns the calls that `h2` accepts.
fn accepted(wire: impl AsyncRead + Unpin) -> Vec<Call> {
    let opening = h2::server::Builder::new()
        .initial_connection_window_size(1 << 20)
        .handshake::<_, &[u8]>(join(wire, sink()));
    let opened = opening.now_or_never().expect("the preface is there");
    let mut server = opened.expect("the preface is right");
    let mut calls = Vec::new();
    while let Some(Some(Ok((request, _respond)))) = server.accept().now_or_never() {
        let (head, mut body) = request.into_parts();
        let text = |value: &[u8]| String::from_utf8_lossy(value).into_owned();
        let fields = head.headers.iter();
        let mut metadata: Vec<_> = fields
            .map(|(name, value)| (name.to_string(), text(value.as_bytes())))
            .collect();
        metadata.sort();
        let data = body.data().now_or_never().flatten().expect("a body");
        calls.push(Call {
            path: head.uri.path().to_owned(),
            metadata,
            body: data.expect("the stream is not reset").into(),
        });
    }
    calls
}

#[test]
fn a_list_of_endpoints_passes_only_with_the_mask() {
    for seed in 0..20 {
        for authority in REFUSED {
            let mut client = Client::new(seed);
            client.call("localhost:8081");
            client.call(authority);
            client.call(authority);
            assert_eq!(accepted(client.wire(999)), client.calls[..1], "{authority}");
            let masked = AnyAuthority::new(client.wire(999));
            assert_eq!(accepted(masked), client.calls, "{authority}");
        }
    }
}

#[test]
fn calls_arrive_intact_however_they_are_encoded_and_cut() {
    let printable = CODES.map(|(_, characters)| characters).concat();
    let printable = printable.replace('\0', "");
    for seed in 0..300 {
        let mut client = Client::new(seed);
        for _ in 0..60 {
            let authority = match client.random.below(20) {
                0 => client.random.text("1:,", TABLE_BYTES + 1000),
                1..5 => client.random.text("[]", 40),
                5..10 => client.random.text(&printable, 200),
                _ => client.random.pick(&REFUSED).to_owned(),
            };
            client.call(&authority);
        }
        let longest = client.random.pick(&[1, 12, 100, 20_000]);
        let calls = accepted(AnyAuthority::new(client.wire(longest)));
        assert!(calls == client.calls, "seed {seed}");
    }
}

#[test]
fn a_coded_mask_is_never_longer_than_its_value() {
    for count in 1..300 {
        for character in ["0", ":", ",", "+", "["] {
            let value = huffman(&character.repeat(count));
            let mut block = vec![0x41];
            integer(&mut block, 0x80, 0x7f, value.len());
            let start = block.len();
            block.extend(&value);
            Fields::default().mask(&mut block);
            let bits = 8 * value.len();
            let mask = "~".repeat(bits / 13) + if bits % 13 >= 8 { "X" } else { "" };
            assert_eq!(block[start..], huffman(&mask));
            assert!(mask.len() <= count, "{count} times {character}");
        }
    }
}

#[test]
fn malformed_input_is_masked_alike_wherever_it_is_cut() {
    for seed in 0..2000 {
        let mut client = Client::new(seed);
        for _ in 0..20 {
            let random = &mut client.random;
            let payload: Vec<_> = (0..random.below(30))
                .map(|_| random.pick(&[0, 1, 2, 8, 10, 0x3f, 0x40, 0x41, 0x7f, 0x82, 0x88, 0xff]))
                .map(|byte| if seed % 10 == 0 { byte | 0xf0 } else { byte })
                .collect();
            let (kind, flags) = (random.pick(&[HEADERS, CONTINUATION]), random.below(256));
            client.frame(kind, flags as u8, 1, &[&payload]);
        }
        let [whole, cut] = [usize::MAX, 1].map(|size| {
            let (mut frames, mut bytes) = (AnyAuthority::new(()).frames, client.sent.clone());
            bytes.chunks_mut(size).for_each(|piece| frames.mask(piece));
            let left = frames.head_bytes + frames.before + frames.fragment + frames.after;
            assert_eq!(left, 0, "seed {seed}: the last frame has ended");
            bytes
        });
        assert_eq!(whole, cut, "seed {seed}");
    }
}
