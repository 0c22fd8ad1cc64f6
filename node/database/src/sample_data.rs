//! Generates a shop with products, companies and orders.
//!
//! Each document depends only on its ID and the scale, so the data is the same in every cluster and a new leader can
//! continue anywhere. The documents enter the log as ordinary writes.

use std::ops::ControlFlow;

use rookery_proto::{
    Reason,
    log::v1::{
        CreateSampleData, DocumentWrite, OperationRecord, PutDocument, Refusal, StepOperation,
        document_write::{Condition, Operation},
    },
    operation::v1::OperationState,
    refusal::refusal,
};
use rookery_state::results::Stop;

use super::{
    check::invalid,
    records::{Records, document_key},
};
use crate::limits;

// Documents per unit of scale.
const PRODUCTS: u64 = 100;
const COMPANIES: u64 = 100;
const DOCUMENTS: u64 = 1_000;

/// Name and tag.
const GOODS: [(&str, &str); 8] = [
    ("Chai", "tea"),
    ("Sencha", "tea"),
    ("Espresso", "coffee"),
    ("Mocha", "coffee"),
    ("Chocolate", "sweets"),
    ("Biscuits", "sweets"),
    ("Honey", "spreads"),
    ("Marmalade", "spreads"),
];
const FLAVOURS: [&str; 8] =
    ["ginger", "cinnamon", "vanilla", "orange", "mint", "caramel", "almond", "lemon"];
const BRANDS: [&str; 8] =
    ["Aurora", "Nordlicht", "Corbeau", "Harbour", "Sakura", "Alpine", "Meridian", "Juniper"];
/// City and country.
const PLACES: [(&str, &str); 8] = [
    ("São Paulo", "Brazil"),
    ("Santos", "Brazil"),
    ("Hamburg", "Germany"),
    ("Kiel", "Germany"),
    ("Lyon", "France"),
    ("Osaka", "Japan"),
    ("Nairobi", "Kenya"),
    ("Toronto", "Canada"),
];

/// Returns the number of documents that a task creates.
#[must_use]
pub fn total(task: &CreateSampleData) -> u64 {
    DOCUMENTS * u64::from(task.scale)
}

pub(super) fn check(task: &CreateSampleData) -> Result<(), Refusal> {
    if (1..=limits::SAMPLE_SCALE_MAX).contains(&task.scale) {
        return Ok(());
    }
    Err(invalid("scale", format!("must be between 1 and {}", limits::SAMPLE_SCALE_MAX)))
}

/// Refuses to start if any ID has one of the sample prefixes. Testing a million single IDs would take too long.
pub(super) fn check_empty(state: &impl Records) -> Result<(), Stop> {
    for prefix in ["products/", "companies/", "orders/"] {
        if !state.each(&document_key(prefix), &[], |_, _| Ok(ControlFlow::Break(())))? {
            let message = format!(
                "the sample data needs the IDs that start with `{prefix}`, but some of them are in use; create it in \
                 an empty database"
            );
            return Err(refusal(Reason::NotEmpty, message).into());
        }
    }
    Ok(())
}

/// Returns the step that writes the next documents.
#[must_use]
pub fn next_step(record: &OperationRecord, task: &CreateSampleData) -> StepOperation {
    let mut progress = record.progress.clone().unwrap_or_default();
    let end = total(task).min(progress.examined + limits::SAMPLE_STEP_DOCUMENTS);
    let writes = (progress.examined..end).map(|place| write(place, task.scale.into())).collect();
    (progress.examined, progress.changed) = (end, end);
    if end == total(task) {
        progress.set_state(OperationState::Done);
    }
    StepOperation { progress: Some(progress), writes, ..StepOperation::default() }
}

/// Returns the write at a zero-based position. Orders come last, so their references always resolve.
fn write(place: u64, scale: u64) -> DocumentWrite {
    let (first_company, first_order) = (PRODUCTS * scale, (PRODUCTS + COMPANIES) * scale);
    let mut random = SplitMix(place);
    let (collection, offset, json) = if place < first_company {
        ("Products", 0, product(&mut random))
    } else if place < first_order {
        ("Companies", first_company, company(&mut random, place - first_company + 1))
    } else {
        ("Orders", first_order, order(&mut random, scale))
    };
    let put = PutDocument {
        collection: Some(collection.to_owned()),
        json: json.into_bytes(),
        ..PutDocument::default()
    };
    DocumentWrite {
        id: format!("{}/{}", collection.to_lowercase(), place - offset + 1),
        condition: Some(Condition::MustNotExist(true)),
        operation: Some(Operation::Put(put)),
    }
}

fn product(random: &mut SplitMix) -> String {
    let ((name, tag), brand) = (random.pick(GOODS), random.pick(BRANDS));
    let (flavour, price) = (random.pick(FLAVOURS), random.amount(40));
    let organic = random.pick(["", "", r#","organic""#]);
    format!(
        r#"{{"Name":"{brand} {name}","Price":{price},"Tags":["{tag}"{organic}],"Description":"{name} with {flavour}"}}"#
    )
}

fn company(random: &mut SplitMix, number: u64) -> String {
    let (brand, trade) = (random.pick(BRANDS), random.pick(["Café", "Market", "Deli", "Hotel"]));
    let (domain, address) = (brand.to_lowercase(), address(number));
    format!(
        r#"{{"Name":"{brand} {trade}","Email":"shop{number}@{domain}.example","Address":{address}}}"#
    )
}

fn address(company: u64) -> String {
    let (city, country) = SplitMix(company).pick(PLACES);
    format!(r#"{{"City":"{city}","Country":"{country}"}}"#)
}

fn order(random: &mut SplitMix, scale: u64) -> String {
    let company = random.up_to(COMPANIES * scale);
    let date = format!("2025-{:02}-{:02}", random.up_to(12), random.up_to(28));
    let (freight, address) = (random.amount(99), address(company));
    let lines = (0..random.up_to(4)).map(|_| {
        let (product, quantity) = (random.up_to(PRODUCTS * scale), random.up_to(60));
        format!(r#"{{"Product":"products/{product}","Quantity":{quantity}}}"#)
    });
    let lines = Vec::from_iter(lines).join(",");
    format!(
        r#"{{"Company":"companies/{company}","OrderedAt":"{date}","Freight":{freight},"ShipTo":{address},"Lines":[{lines}]}}"#
    )
}

/// The SplitMix64 generator. A library could change its sequence in a new release.
struct SplitMix(u64);

impl SplitMix {
    /// Returns a number from 1 to `max`.
    fn up_to(&mut self, max: u64) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.0 ^ (self.0 >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        (mixed ^ (mixed >> 31)) % max + 1
    }

    fn pick<T: Copy, const N: usize>(&mut self, choices: [T; N]) -> T {
        choices[self.up_to(N as u64) as usize - 1]
    }

    fn amount(&mut self, whole_max: u64) -> String {
        format!("{}.{:02}", self.up_to(whole_max), self.up_to(100) - 1)
    }
}

#[cfg(test)]
mod tests {
    use prost::Message as _;
    use rookery_proto::log::v1::{CompactDatabase, StartOperation, start_operation::Task};
    use sha2::{Digest as _, Sha256};

    use super::*;

    #[test]
    fn sample_data_never_changes() {
        let bytes: Vec<u8> = (0..2_000).flat_map(|place| write(place, 2).encode_to_vec()).collect();
        assert_eq!(
            hex::encode(Sha256::digest(bytes)),
            "7ab403a8effec3116e9bf4b6d7a291fb07afcd2f0e7395db6491fae5fab832df"
        );
    }

    #[test]
    fn maintenance_tasks_have_stable_bytes() {
        for (task, bytes) in [
            (Task::CompactDatabase(CompactDatabase {}), "c20200"),
            (Task::CreateSampleData(CreateSampleData { scale: 2 }), "ca02020802"),
        ] {
            let start = StartOperation { task: Some(task), ..StartOperation::default() };
            assert_eq!(hex::encode(start.encode_to_vec()), bytes);
        }
    }
}
