//! Deletes old chains, and what interrupted backups have left.

use std::collections::BTreeSet;

use crate::{Chain, Location, Owner, Repository, Result, write::is_about_files};

/// Which chains of a schedule are kept. A chain is deleted only if both rules allow it.
#[derive(Debug, Clone, Copy)]
pub struct Retention {
    /// This many of the newest complete chains are kept, and at least one for each key.
    pub chains: u32,
    /// Chains with a backup from this time or later are kept.
    pub since_unix_ms: i64,
}

impl Repository<'_> {
    /// Deletes the chains of a schedule that it no longer keeps, and returns their number.
    ///
    /// # Errors
    /// The store cannot be used, or the work must stop.
    pub fn apply_retention(
        &self,
        location: &Location,
        task: u64,
        retention: Retention,
    ) -> Result<usize> {
        let names = self.chain_names(location)?.into_iter().rev();
        let (mut newer, mut deleted, mut kept_keys) = (0, 0, BTreeSet::new());
        for name in names.filter(|name| name.owner == Owner::Task(task)) {
            let chain = self.chain(location, name)?;
            let (newest, key_id) = match chain.marked.last().map(|last| self.marker(&chain, *last))
            {
                Some(Ok(marker)) => (marker.unix_ms, marker.key_id),
                Some(Err(error)) if is_about_files(&error) => continue, // Its age is unknown.
                Some(Err(error)) => return Err(error),
                None => (name.unix_ms, String::new()),
            };
            let is_complete = chain.complete_count() > 0 && !chain.has_gap();
            // Otherwise a caller could change the key, and wait until only unreadable backups are left.
            let is_last_of_key = is_complete && kept_keys.insert(key_id);
            let is_surplus = newer >= retention.chains.max(1) && !is_last_of_key;
            newer += u32::from(is_complete);
            if is_surplus && newest < retention.since_unix_ms {
                self.delete_chain(&chain)?;
                deleted += 1;
            }
        }
        Ok(deleted)
    }

    /// Deletes the newest chains of a database if they have no marker and `has_stopped` is true for their owner.
    ///
    /// # Errors
    /// The store cannot be used, or the work must stop.
    pub fn delete_leftovers(
        &self,
        location: &Location,
        has_stopped: &dyn Fn(Owner) -> bool,
    ) -> Result<()> {
        /// Every run cleans up, so older chains need not be listed again and again.
        const NEWEST: usize = 8;
        let names = self.chain_names(location)?.into_iter().rev();
        for name in names.filter(|name| has_stopped(name.owner)).take(NEWEST) {
            let chain = self.chain(location, name)?;
            if chain.files.keys().all(|file| file.starts_with("0-") || file.starts_with("0.json."))
            {
                self.delete_chain(&chain)?;
            }
        }
        Ok(())
    }

    /// Deletes the newest markers first, so that an interruption leaves a shorter chain that is still valid.
    fn delete_chain(&self, chain: &Chain) -> Result<()> {
        let markers = chain.marked.iter().rev().map(|it| crate::chain::marker_name(*it));
        let others = chain.files.keys().filter(|name| !name.ends_with(".json")).cloned();
        markers.chain(others).try_for_each(|name| self.delete(&chain.path(&name)))?;
        self.store.delete_folder(&chain.folder());
        Ok(())
    }
}
