//! The decrypted content of a cluster backup: a sequence of `length (4, big endian) ‖ ClusterBackupPart`.

use std::io::{self, Read, Write};

use prost::Message as _;

use crate::{backup::v1::BackUpClusterResponse, log::v1::ClusterBackupPart};

/// Maximum size of a part, in bytes. No message between a node and a client is larger.
const PART_BYTES_MAX: u32 = 16 * 1024 * 1024;

impl BackUpClusterResponse {
    /// Creates the response that carries a part.
    #[must_use]
    pub fn new(part: &ClusterBackupPart) -> Self {
        Self { part: part.encode_to_vec() }
    }

    /// Returns the part, or `None` if it is malformed.
    #[must_use]
    pub fn decode_part(&self) -> Option<ClusterBackupPart> {
        ClusterBackupPart::decode(self.part.as_slice()).ok()
    }
}

impl ClusterBackupPart {
    /// Appends the part to a backup.
    pub fn write_to(&self, out: &mut impl Write) -> io::Result<()> {
        let length = u32::try_from(self.encoded_len()).map_err(io::Error::other)?;
        out.write_all(&length.to_be_bytes())?;
        out.write_all(&self.encode_to_vec())
    }

    /// Reads the next part. The part with the summary is returned only if the input ends after it.
    pub fn read_from(input: &mut impl Read) -> io::Result<Self> {
        let malformed = |why: &str| io::Error::new(io::ErrorKind::InvalidData, why.to_owned());
        let mut length = [0; 4];
        input.read_exact(&mut length)?;
        let length = u32::from_be_bytes(length);
        if length > PART_BYTES_MAX {
            return Err(malformed("a part of the backup is too large"));
        }
        let mut bytes = vec![0; length as usize];
        input.read_exact(&mut bytes)?;
        let part = Self::decode(bytes.as_slice())
            .map_err(|_| malformed("a part of the backup is malformed"))?;
        if part.summary.is_some() && input.read(&mut [0])? != 0 {
            return Err(malformed("the backup continues after its summary"));
        }
        Ok(part)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_complete_backup_yields_its_summary() {
        let last = ClusterBackupPart { records: Vec::new(), summary: Some(Default::default()) };
        let mut bytes = Vec::new();
        assert!(last.write_to(&mut bytes).is_ok());
        assert_eq!(bytes, [0, 0, 0, 2, 0x12, 0]);
        let read = |mut bytes: &[u8]| ClusterBackupPart::read_from(&mut bytes).ok();
        assert_eq!(read(&bytes), Some(last));
        for damaged in [&bytes[..5], &[0, 0, 0, 2, 0x12, 0, 0], &[0xff; 4], &[]] {
            assert_eq!(read(damaged), None, "{damaged:?}");
        }
    }
}
