//! Generated documents for the benchmarks that load data.

/// Generates documents of about this size.
#[derive(Debug, Clone, Copy)]
pub struct Orders {
    /// Approximate size of a document. At least 100.
    pub bytes: usize,
}

impl Orders {
    /// Returns the document with this number.
    #[must_use]
    pub fn json(self, at: usize) -> String {
        let mixed = at.wrapping_mul(2_654_435_761);
        let (customer, freight) = (mixed % 49_999, mixed % 997);
        let note = format!("{mixed:016x}").repeat((self.bytes - 72) / 16);
        format!(
            r#"{{"Number":{at},"Customer":"customers/{customer}","Freight":{freight}.20,"Note":"{note}"}}"#
        )
    }

    /// Returns the document with this number as a line of an export file.
    #[must_use]
    pub fn line(self, at: usize) -> String {
        format!(r#"{{"id":"{}","collection":"Orders","document":{}}}"#, id(at), self.json(at))
    }
}

/// Returns the ID of the document with this number. IDs sort by number.
#[must_use]
pub fn id(at: usize) -> String {
    format!("orders/{at:010}")
}
