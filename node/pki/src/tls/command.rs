//! Reads a certificate and its key from the output of a command.

use std::time::Duration;

use rookery_base::os::command::secret_output;
use zeroize::Zeroizing;

use super::IdentityError;

/// Timeout for the command.
const TIMEOUT: Duration = Duration::from_secs(30);
/// Maximum size of the output.
const OUTPUT_BYTES_MAX: usize = 64 * 1024;

/// Runs a command and returns its output.
///
/// # Errors
/// Fails if the command cannot be started, exits with an error, prints more than 64 KiB, or runs longer than 30 s.
pub fn run_for_identity(words: &[String]) -> Result<Zeroizing<Vec<u8>>, IdentityError> {
    let unfit = |from: String, why: String| IdentityError::Unfit { from, why };
    let (program, arguments) = words
        .split_first()
        .ok_or_else(|| unfit("tls.certificate_exec".to_owned(), "is empty".to_owned()))?;
    let from = || format!("the command {program}");
    let output =
        secret_output(program, arguments, "certificate command", OUTPUT_BYTES_MAX + 1, TIMEOUT)
            .map_err(|why| unfit(from(), why))?;
    if output.len() > OUTPUT_BYTES_MAX {
        return Err(unfit(from(), format!("printed more than {OUTPUT_BYTES_MAX} bytes")));
    }
    Ok(output)
}
