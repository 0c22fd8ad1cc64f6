//! Statistics that are counted on request, so that writes do not have to maintain them.

use std::ops::ControlFlow;

use rookery_proto::{
    database::v1::{GetStorageStatisticsResponse, StoredItems},
    index::v1::IndexState,
    log::v1::{ContentRecord, HistoryRecord, IndexesRecord, SubscriptionRecord, ValueRecord},
};
use rookery_state::{
    results::Error,
    storage::{Read, Space},
};

use super::{
    Size, attachments, changes,
    position::Position,
    records::{Keyspace, Prefix, Records as _, parse},
    sizes,
};
use crate::limits;

/// The figures of a database that metrics report.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Figures {
    /// The number of documents.
    pub documents: u64,
    /// The size to which the limit of the database applies.
    pub size_bytes: u64,
    /// The number of indexes that are being built.
    pub indexes_building: u64,
    /// The number of indexes whose build has failed.
    pub indexes_failed: u64,
}

/// Reads the figures for metrics. Examines only a few records.
///
/// # Errors
/// Fails if a record cannot be read.
pub fn figures(read: &dyn Read, space: Space) -> Result<Figures, Error> {
    let state = Keyspace { read, space };
    let mut figures = Figures {
        documents: crate::size(read, space)?.documents,
        size_bytes: sizes::counted_bytes(&state)?,
        ..Figures::default()
    };
    state.each(&[Prefix::Indexes as u8], &[], |_, record| {
        for index in parse::<IndexesRecord>(&record)?.indexes {
            figures.indexes_building += u64::from(index.state() == IndexState::Building);
            figures.indexes_failed += u64::from(index.state() == IndexState::Failed);
        }
        Ok(ControlFlow::Continue(()))
    })?;
    Ok(figures)
}

/// Counts the changes after the cursor of the slowest enabled subscription, up to [`limits::REPORTED_CHANGES_MAX`].
/// This can take many milliseconds.
///
/// # Errors
/// Fails if a record cannot be read.
pub fn subscription_changes_behind(read: &dyn Read, space: Space) -> Result<u64, Error> {
    let state = Keyspace { read, space };
    let mut cursors = Vec::new();
    state.each(&[Prefix::Subscription as u8], &[], |_, record| {
        let subscription: SubscriptionRecord = parse(&record)?;
        if !subscription.disabled {
            cursors.push(Position::decode(&subscription.scanned)?);
        }
        Ok(ControlFlow::Continue(()))
    })?;
    let Some(slowest) = cursors.into_iter().min() else { return Ok(0) };
    let mut count = 0;
    state.each(&[Prefix::Change as u8], &changes::key_after(slowest), |_, _| {
        if count == limits::REPORTED_CHANGES_MAX {
            return Ok(ControlFlow::Break(()));
        }
        count += 1;
        Ok(ControlFlow::Continue(()))
    })?;
    Ok(count)
}

/// Counts old versions, attachments, tombstones and values. This can take seconds.
///
/// # Errors
/// Fails if a record cannot be read.
pub fn count(read: &dyn Read, space: Space) -> Result<GetStorageStatisticsResponse, Error> {
    let state = Keyspace { read, space };
    Ok(GetStorageStatisticsResponse {
        old_versions: Some(sum(&state, &[Prefix::History as u8], |record| {
            let HistoryRecord { versions, bytes, .. } = parse(record)?;
            Ok(Size { documents: versions.into(), bytes })
        })?),
        attachments: Some(sum(&state, &attachments::HEADS, |record| {
            let ContentRecord { references, bytes, .. } = parse(record)?;
            Ok(if references > 0 { Size::of_one(bytes) } else { Size::default() })
        })?),
        uploads: Some(sum(&state, &attachments::HEADS, |record| {
            let ContentRecord { references, bytes, discarded, .. } = parse(record)?;
            Ok(if references == 0 && !discarded { Size::of_one(bytes) } else { Size::default() })
        })?),
        tombstones: Some(sum(&state, &[Prefix::Tombstone as u8], |_| Ok(Size::of_one(0)))?),
        values: Some(sum(&state, &[Prefix::Value as u8], |record| {
            Ok(Size::of_one(parse::<ValueRecord>(record)?.json.len() as u64))
        })?),
        replicas: Vec::new(),
    })
}

/// Counts the files that documents or their old versions refer to. Examines a limited number, so it takes milliseconds.
///
/// # Errors
/// Fails if a record cannot be read.
pub fn count_attachments(read: &dyn Read, space: Space) -> Result<u64, Error> {
    let (state, mut examined, mut count) = (Keyspace { read, space }, 0, 0);
    state.each(&attachments::HEADS, &[], |_, record| {
        if examined == limits::REPORTED_ATTACHMENTS_MAX {
            return Ok(ControlFlow::Break(()));
        }
        examined += 1;
        count += u64::from(parse::<ContentRecord>(&record)?.references > 0);
        Ok(ControlFlow::Continue(()))
    })?;
    Ok(count)
}

fn sum(
    state: &Keyspace<'_>,
    prefix: &[u8],
    size_of_record: impl Fn(&[u8]) -> Result<Size, Error>,
) -> Result<StoredItems, Error> {
    let (mut items, mut records, mut read_bytes) = (StoredItems::default(), 0, 0);
    let is_complete = state.each(prefix, &[], |_, record| {
        if records >= limits::INSPECTION_RECORDS_MAX || read_bytes >= limits::INSPECTION_BYTES_MAX {
            return Ok(ControlFlow::Break(()));
        }
        records += 1;
        read_bytes += record.len();
        let size = size_of_record(&record)?;
        items.count += size.documents;
        items.bytes += size.bytes;
        Ok(ControlFlow::Continue(()))
    })?;
    Ok(StoredItems { is_partial: !is_complete, ..items })
}
