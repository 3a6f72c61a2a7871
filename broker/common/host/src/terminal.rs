//! The terminal of interactive commands: its size, a full-screen view, and a progress line.

mod progress;

use std::{
    env,
    fmt::Write as _,
    io::{self, IsTerminal as _, Read as _, Write as _},
    panic,
    sync::Once,
    time::Duration,
};

use parking_lot::Mutex;
use rustix::{
    event::{PollFd, PollFlags, poll},
    fs::{FileType, fstat},
    termios::{OptionalActions, Termios, tcgetattr, tcgetwinsize, tcsetattr},
};
use tokio::{
    signal::unix::{Signal, SignalKind, signal},
    sync::mpsc,
};

pub use self::progress::Progress;

/// Columns and rows when the terminal does not report them.
const SIZE_DEFAULT: (usize, usize) = (80, 24);

/// Pressed keys that are not handled yet.
const KEYS_MAX: usize = 64;

/// Alternate screen, hidden cursor, no line wrapping.
const ENTER: &str = "\x1b[?1049h\x1b[?25l\x1b[?7l";
/// Undoes [`ENTER`].
const LEAVE: &str = "\x1b[?7h\x1b[?25h\x1b[?1049l";

/// Terminal settings from before a [`Screen`] changed them. Static, so that the panic hook can restore them.
static BEFORE: Mutex<Option<Termios>> = Mutex::new(None);
static PANIC_HOOK: Once = Once::new();

/// Whether standard output is a pipe whose reader has closed it, or does so within this time. Blocks for that long.
#[must_use]
pub fn is_pipe_closed(within: Duration) -> bool {
    let output = io::stdout();
    let is_pipe =
        fstat(&output).is_ok_and(|stat| FileType::from_raw_mode(stat.st_mode) == FileType::Fifo);
    // An error or a hang-up is reported without being asked for.
    let mut watched = [PollFd::new(&output, PollFlags::empty())];
    is_pipe && poll(&mut watched, within.try_into().ok().as_ref()) == Ok(1)
}

/// Returns the columns and rows of the terminal behind standard output.
#[must_use]
pub fn size() -> (usize, usize) {
    match tcgetwinsize(io::stdout()) {
        Ok(size) if size.ws_col > 0 && size.ws_row > 0 => (size.ws_col.into(), size.ws_row.into()),
        _ => SIZE_DEFAULT,
    }
}

/// Returns whether the terminal understands escape sequences; that of an editor may show them as text.
#[must_use]
pub fn supports_escapes() -> bool {
    env::var_os("TERM").is_none_or(|name| name != "dumb")
}

/// Escapes the characters of JSON that control a terminal. Serializers escape only the ASCII ones,
/// but U+009B begins a control sequence as Escape does. JSON has such characters only in strings,
/// where the escaped form means the same.
#[must_use]
pub fn harmless_json(json: String) -> String {
    let is_order = |char: char| matches!(char, '\u{7f}'..='\u{9f}');
    if !json.contains(is_order) {
        return json;
    }
    let mut out = String::with_capacity(json.len());
    for char in json.chars() {
        if is_order(char) {
            // Writing to a String cannot fail.
            let _ = write!(out, "\\u{:04x}", u32::from(char));
        } else {
            out.push(char);
        }
    }
    out
}

/// A line of text with its style.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Line {
    /// Normal text.
    Plain(String),
    /// Bold, such as a heading.
    Bold(String),
    /// Reverse video, such as the heading that the keys act on.
    Reverse(String),
}

impl Line {
    /// Returns the text.
    #[must_use]
    pub fn text(&self) -> &str {
        let (Self::Plain(text) | Self::Bold(text) | Self::Reverse(text)) = self;
        text
    }

    fn style(&self) -> &'static str {
        match self {
            Self::Plain(_) => "",
            Self::Bold(_) => "\x1b[1m",
            Self::Reverse(_) => "\x1b[7m",
        }
    }
}

/// Draws lines over the present ones, from the top. Lines that do not fit are left out, and the
/// last row stays free for what follows.
///
/// # Errors
/// When standard output cannot be written.
pub fn repaint(lines: &[Line]) -> io::Result<()> {
    let (columns, rows) = size();
    write(&(frame(lines, columns, rows.saturating_sub(1)) + "\r\n\x1b[J"))
}

/// Returns the text that draws lines over the present ones. Each row is cleared first: after a full
/// row the cursor is still on its last character.
fn frame(lines: &[Line], columns: usize, rows: usize) -> String {
    let mut out = "\x1b[H".to_owned();
    for (row, line) in lines.iter().take(rows).enumerate() {
        if row > 0 {
            out.push_str("\r\n");
        }
        out.push_str("\x1b[K");
        out.push_str(line.style());
        // Text from a cluster must not control the terminal.
        let letters = line.text().chars().take(columns);
        out.extend(letters.map(|char| match char.is_control() {
            true => char::REPLACEMENT_CHARACTER,
            false => char,
        }));
        out.push_str("\x1b[0m");
    }
    out
}

fn write(text: &str) -> io::Result<()> {
    let mut out = io::stdout();
    out.write_all(text.as_bytes())?;
    out.flush()
}

/// A pressed key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Key {
    /// Arrow.
    Up,
    /// Arrow.
    Down,
    /// Arrow.
    Left,
    /// Arrow.
    Right,
    /// A screen up.
    PageUp,
    /// A screen down.
    PageDown,
    /// To the beginning.
    Home,
    /// To the end.
    End,
    /// A letter, or a control character: Ctrl-C is `\x03`.
    Char(char),
}

/// Escape sequences that terminals send for special keys.
const SEQUENCES: [(&str, Key); 16] = [
    ("\x1b[A", Key::Up),
    ("\x1bOA", Key::Up),
    ("\x1b[B", Key::Down),
    ("\x1bOB", Key::Down),
    ("\x1b[C", Key::Right),
    ("\x1bOC", Key::Right),
    ("\x1b[D", Key::Left),
    ("\x1bOD", Key::Left),
    ("\x1b[5~", Key::PageUp),
    ("\x1b[6~", Key::PageDown),
    ("\x1b[H", Key::Home),
    ("\x1bOH", Key::Home),
    ("\x1b[1~", Key::Home),
    ("\x1b[F", Key::End),
    ("\x1bOF", Key::End),
    ("\x1b[4~", Key::End),
];

/// Decodes the keys in one read from the terminal.
fn keys_of(mut bytes: &[u8]) -> Vec<Key> {
    let mut keys = Vec::new();
    while let Some((first, rest)) = bytes.split_first() {
        let is_next = |(sequence, _): &&(&str, Key)| bytes.starts_with(sequence.as_bytes());
        if let Some((sequence, key)) = SEQUENCES.iter().find(is_next) {
            keys.push(*key);
            bytes = &bytes[sequence.len()..];
        } else if *first == b'\x1b' {
            // An unknown key, whose end cannot be determined.
            return keys;
        } else {
            if first.is_ascii() {
                keys.push(Key::Char(char::from(*first)));
            }
            bytes = rest;
        }
    }
    keys
}

/// An event of a [`Screen`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Event {
    /// A key was pressed.
    Key(Key),
    /// The screen must be drawn again.
    Resized,
    /// The process should end, or the terminal is gone.
    End,
}

/// A full-screen view. The terminal is restored when this is dropped, and after a panic.
#[derive(Debug)]
pub struct Screen {
    keys: mpsc::Receiver<Key>,
    resized: Signal,
    interrupt: Signal,
    terminate: Signal,
    hang_up: Signal,
}

impl Screen {
    /// Returns whether standard input and output are a terminal that can show it.
    #[must_use]
    pub fn is_possible() -> bool {
        io::stdin().is_terminal() && io::stdout().is_terminal() && supports_escapes()
    }

    /// Takes over the terminal. There may be only one screen at a time.
    ///
    /// # Errors
    /// When the terminal cannot be set up.
    pub fn open() -> io::Result<Self> {
        let resized = signal(SignalKind::window_change())?;
        let interrupt = signal(SignalKind::interrupt())?;
        let terminate = signal(SignalKind::terminate())?;
        let hang_up = signal(SignalKind::hangup())?;
        let before = tcgetattr(io::stdin())?;
        let mut raw = before.clone();
        raw.make_raw();
        // Panic messages have plain line feeds.
        raw.output_modes = before.output_modes;
        *BEFORE.lock() = Some(before);
        PANIC_HOOK.call_once(|| {
            let next = panic::take_hook();
            panic::set_hook(Box::new(move |info| {
                restore();
                next(info);
            }));
        });
        let entered = tcsetattr(io::stdin(), OptionalActions::Flush, &raw)
            .map_err(io::Error::from)
            .and_then(|()| write(ENTER));
        if let Err(error) = entered {
            restore();
            return Err(error);
        }
        Ok(Self {
            keys: read_keys(),
            resized,
            interrupt,
            terminate,
            hang_up,
        })
    }

    /// Shows only these lines, from the top. Lines that do not fit are left out.
    ///
    /// # Errors
    /// When the terminal cannot be written.
    pub fn draw(&self, lines: &[Line]) -> io::Result<()> {
        let (columns, rows) = size();
        let mut out = frame(lines, columns, rows);
        if lines.len() < rows {
            out.push_str("\r\n\x1b[J");
        }
        write(&out)
    }

    /// Waits for the next event. Cancel-safe.
    pub async fn event(&mut self) -> Event {
        tokio::select! { biased;
            _ = self.interrupt.recv() => Event::End,
            _ = self.terminate.recv() => Event::End,
            _ = self.hang_up.recv() => Event::End,
            _ = self.resized.recv() => Event::Resized,
            key = self.keys.recv() => key.map_or(Event::End, Event::Key),
        }
    }
}

impl Drop for Screen {
    fn drop(&mut self) {
        restore();
    }
}

/// Restores the terminal if a screen has changed it.
fn restore() {
    let before = BEFORE.lock().take();
    if let Some(before) = before {
        // The terminal may be gone.
        let _ = write(LEAVE);
        // Discards unhandled keys, so that the shell does not get them.
        let _ = tcsetattr(io::stdin(), OptionalActions::Flush, &before);
    }
}

/// Reads keys on a thread of its own, which ends with the process.
fn read_keys() -> mpsc::Receiver<Key> {
    let (sender, keys) = mpsc::channel(KEYS_MAX);
    tokio::task::spawn_blocking(move || {
        let mut input = io::stdin().lock();
        let mut bytes = [0; 64];
        loop {
            let count = match input.read(&mut bytes) {
                Ok(0) => return,
                Ok(count) => count,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
                Err(_) => return,
            };
            for key in keys_of(&bytes[..count]) {
                // The screen was dropped.
                if sender.blocking_send(key).is_err() {
                    return;
                }
            }
        }
    });
    keys
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bytes_of_a_terminal_become_keys() {
        let keys = keys_of(b"\x1b[A\x1bOBs\x1b[6~\x03");
        let expected = [
            Key::Up,
            Key::Down,
            Key::Char('s'),
            Key::PageDown,
            Key::Char('\x03'),
        ];
        assert_eq!(keys, expected);
        // Ctrl with an arrow key, and a letter outside of ASCII.
        assert_eq!(keys_of(b"q\x1b[1;5A"), [Key::Char('q')]);
        assert_eq!(keys_of("äq".as_bytes()), [Key::Char('q')]);
    }

    #[test]
    fn json_commands_no_terminal_and_says_the_same() {
        let plain = r#"{"body":"grün"}"#;
        assert_eq!(harmless_json(plain.to_owned()), plain);
        let json = "{\"body\":\"a\u{9b}31m\u{7f}\"}".to_owned();
        assert_eq!(harmless_json(json), r#"{"body":"a\u009b31m\u007f"}"#);
    }

    #[test]
    fn a_frame_is_no_larger_than_the_terminal_and_obeys_nobody() {
        let lines = [
            Line::Bold("NAME".to_owned()),
            Line::Plain("a\x1b[31mb".to_owned()),
            Line::Plain("left out".to_owned()),
        ];
        let expected = "\x1b[H\x1b[K\x1b[1mNAM\x1b[0m\r\n\x1b[Ka\u{fffd}[\x1b[0m".to_owned();
        assert_eq!(frame(&lines, 3, 2), expected);
    }
}
