//! The session of a bulk insert, and the command that resumes it.

use std::{
    fmt,
    fs::File,
    io::{self, Read as _},
    path::Path,
    str::FromStr,
    time::Duration,
};

use flate2::CrcReader;
use jiff::Timestamp;
use rookery_base::limits;
use uuid::Uuid;

/// Everything that is needed to build the same batches from a file again.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) struct LoadSession {
    pub id: Uuid,
    /// Documents per batch.
    pub batch: usize,
    /// The time from which durations such as `"@expires": "30m"` are counted. Whole seconds.
    pub started: Timestamp,
    /// The part of the file that may have been sent, and therefore must not change. `None` for a pipe.
    pub fingerprint: Option<Fingerprint>,
}

/// The length and CRC-32 of the start of a file.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) struct Fingerprint {
    pub bytes: u64,
    crc: u32,
}

impl Fingerprint {
    /// Reads up to `bytes_max` bytes. Returns `None` for input that can be read only once.
    pub(super) fn read(path: &Path, bytes_max: u64) -> io::Result<Option<Self>> {
        if path == Path::new("-") || !path.is_file() {
            return Ok(None);
        }
        let mut reader = CrcReader::new(File::open(path)?.take(bytes_max));
        let bytes = io::copy(&mut reader, &mut io::sink())?;
        Ok(Some(Self { bytes, crc: reader.crc().sum() }))
    }

    fn parse(text: &str) -> Option<Self> {
        let (bytes, crc) = text.split_once('.')?;
        Some(Self { bytes: bytes.parse().ok()?, crc: crc.parse().ok()? })
    }
}

impl LoadSession {
    pub(super) fn new(id: Uuid, batch: usize) -> Self {
        let now = Timestamp::now();
        let started = Timestamp::from_second(now.as_second()).unwrap_or(now);
        Self { id, batch, started, fingerprint: None }
    }

    /// Returns whether the cluster may have forgotten which batches it has stored.
    pub(super) fn is_expired(&self, now: Timestamp) -> bool {
        Duration::try_from(now.duration_since(self.started))
            .is_ok_and(|age| age > limits::REQUEST_RESULT_KEPT)
    }

    /// Returns the command line of this process, changed to resume at `line`.
    pub(super) fn command(&self, line: u64) -> String {
        let arguments = std::env::args_os().map(|it| it.to_string_lossy().into_owned());
        format!("{} --resume {self} --from-line {line}", without_session_options(arguments))
    }
}

impl fmt::Display for LoadSession {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}.{}", self.id.simple(), self.batch, self.started.as_second())?;
        self.fingerprint.map_or(Ok(()), |it| write!(f, ".{}.{}", it.bytes, it.crc))
    }
}

impl FromStr for LoadSession {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let parse = || {
            let (id, rest) = text.split_once('.')?;
            let (batch, rest) = rest.split_once('.')?;
            let (started, fingerprint) = match rest.split_once('.') {
                Some((started, rest)) => (started, Some(Fingerprint::parse(rest)?)),
                None => (rest, None),
            };
            let batch: usize = batch.parse().ok()?;
            let started = Timestamp::from_second(started.parse().ok()?).ok()?;
            let session = Self { id: id.parse().ok()?, batch, started, fingerprint };
            (1..=limits::BATCH_WRITES_MAX).contains(&batch).then_some(session)
        };
        parse().ok_or("expected the session that the interrupted command printed")
    }
}

/// Quotes the arguments for a POSIX shell, and omits the options that the session replaces.
fn without_session_options(mut arguments: impl Iterator<Item = String>) -> String {
    const REPLACED: [&str; 3] = ["--resume", "--from-line", "--batch"];
    let mut words = Vec::new();
    while let Some(word) = arguments.next() {
        let is_safe = |c: char| c.is_ascii_alphanumeric() || "-_./:=,@".contains(c);
        match word.split_once('=') {
            None if REPLACED.contains(&word.as_str()) => drop(arguments.next()),
            Some((option, _)) if REPLACED.contains(&option) => {}
            _ if !word.is_empty() && word.chars().all(is_safe) => words.push(word),
            _ => words.push(format!("'{}'", word.replace('\'', r"'\''"))),
        }
    }
    words.join(" ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sessions_round_trip() {
        let session = LoadSession::new(Uuid::now_v7(), 250);
        assert_eq!(session.to_string().parse(), Ok(session));
        let of_file =
            LoadSession { fingerprint: Some(Fingerprint { bytes: 7, crc: 9 }), ..session };
        assert_eq!(of_file.to_string().parse(), Ok(of_file));
        assert!(session.to_string().replace(".250.", ".0.").parse::<LoadSession>().is_err());
        assert!(session.id.to_string().parse::<LoadSession>().is_err());
    }

    #[test]
    fn session_expires_with_the_results_of_its_first_batches() {
        let session = LoadSession::new(Uuid::now_v7(), 250);
        let expired = [-25, 23, 25].map(|hours| {
            session.is_expired(session.started + jiff::SignedDuration::from_hours(hours))
        });
        assert_eq!(expired, [false, false, true]);
    }

    #[test]
    fn the_command_is_quoted_and_drops_the_old_session() {
        let arguments = ["rookery", "--resume", "s", "-f", "Bob's $1", "--from-line=3", "-y"];
        let command = without_session_options(arguments.map(String::from).into_iter());
        assert_eq!(command, r"rookery -f 'Bob'\''s $1' -y");
    }
}
