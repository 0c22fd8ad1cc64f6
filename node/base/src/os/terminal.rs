//! Reads a secret from the terminal without echo.

use std::{
    fs::{File, OpenOptions},
    io::{self, Write as _},
};

use rustix::termios::{LocalModes, OptionalActions, Termios, tcgetattr, tcsetattr};
use zeroize::Zeroizing;

/// Prompts on the controlling terminal, even if standard input is redirected. Reads at most `bytes_max` bytes.
///
/// # Errors
/// Fails if there is no terminal, the terminal cannot be read, or the line is too long.
pub fn secret(prompt: &str, bytes_max: usize) -> io::Result<Zeroizing<Vec<u8>>> {
    let terminal = OpenOptions::new().read(true).write(true).open("/dev/tty")?;
    let silent = Silent::new(&terminal)?;
    (&terminal).write_all(format!("{prompt}: ").as_bytes())?;
    let line = read_line(&terminal, bytes_max);
    drop(silent);
    (&terminal).write_all(b"\n")?;
    line
}

/// Reads one byte at a time, so that the rest of the input stays in the terminal. Allocates the whole capacity at once,
/// because a growing buffer would leave copies of the secret in freed memory.
fn read_line(mut from: impl io::Read, bytes_max: usize) -> io::Result<Zeroizing<Vec<u8>>> {
    let mut line = Zeroizing::new(Vec::with_capacity(bytes_max));
    let mut byte = Zeroizing::new([0]);
    while from.by_ref().read(byte.as_mut_slice())? == 1 && byte[0] != b'\n' {
        if line.len() == bytes_max {
            return Err(io::Error::other(format!("the input is longer than {bytes_max} bytes")));
        }
        line.push(byte[0]);
    }
    Ok(line)
}

/// Disables terminal echo until dropped.
struct Silent<'a> {
    terminal: &'a File,
    before: Termios,
}

impl<'a> Silent<'a> {
    fn new(terminal: &'a File) -> io::Result<Self> {
        let before = tcgetattr(terminal)?;
        let mut silent = before.clone();
        silent.local_modes.remove(LocalModes::ECHO);
        tcsetattr(terminal, OptionalActions::Flush, &silent)?;
        Ok(Self { terminal, before })
    }
}

impl Drop for Silent<'_> {
    fn drop(&mut self) {
        // If the terminal is gone, there is nothing to restore.
        let _ = tcsetattr(self.terminal, OptionalActions::Flush, &self.before);
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn reads_exactly_one_line() {
        let mut from: &[u8] = b"first line\nsecond";
        assert_eq!(read_line(&mut from, 10).unwrap().as_slice(), b"first line");
        assert_eq!(from, b"second");
        assert_eq!(read_line(&mut from, 10).unwrap().as_slice(), b"second");
        assert!(read_line(b"eleven long\n".as_slice(), 10).is_err());
    }
}
