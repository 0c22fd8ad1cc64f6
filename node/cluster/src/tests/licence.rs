//! Tests for the support contract, and for the limit on databases.

use cluster_command::Command as C;
use rookery_proto::{
    config::v1::SupportContract,
    log::v1::{ActivateLicence, LicenceRecord, SetLicenceLimits},
};

use super::*;

fn contract(holder: &str, valid_until_unix_ms: i64) -> SupportContract {
    let (holder, number) = (holder.into(), "7".into());
    SupportContract { holder, number, contact: String::new(), valid_until_unix_ms }
}

fn activate(contract: SupportContract) -> C {
    C::ActivateLicence(ActivateLicence { contract: Some(contract) })
}

fn set_limits(databases_max: Option<u32>, tasks_max: Option<u32>) -> C {
    C::SetLicenceLimits(SetLicenceLimits { databases_max, tasks_max })
}

#[test]
fn contract_is_validated_and_independent_of_the_limits() {
    let mut replica = Replica::populated();
    replica.no(Cert("op"), activate(contract("ACME", NOW)), "CLEARANCE_TOO_LOW", "");
    let longest = "x".repeat(limits::CONTRACT_BYTES_MAX - 1);
    for (bad, field) in [
        (contract(&format!("{longest}x"), NOW), "contract"),
        (contract(" ", NOW), "contract.holder"),
        (contract("ACME", 0), "contract.valid_until_unix_ms"),
    ] {
        replica.no(Cert("root"), activate(bad), "INVALID_ARGUMENT", field);
    }
    replica.ok(Cert("root"), set_limits(Some(5), None));
    let ended = contract(&longest, NOW - 1);
    replica.ok(Cert("root"), activate(ended.clone()));
    replica.ok(Cert("root"), set_limits(None, Some(9)));
    replica.ok(Cert("op"), create("third", &[], 0));
    let expected = LicenceRecord { contract: Some(ended), databases_max: 5, tasks_max: 9 };
    assert_eq!(*replica.registry().licence(), expected);
    replica.ok(Cert("root"), C::ActivateLicence(ActivateLicence { contract: None }));
    assert_eq!(*replica.registry().licence(), LicenceRecord { contract: None, ..expected });
}

#[test]
fn limit_prevents_new_databases_for_every_clearance() {
    let mut replica = Replica::populated();
    replica.no(Cert("op"), set_limits(Some(9), None), "CLEARANCE_TOO_LOW", "");
    replica.ok(Cert("root"), set_limits(Some(1), None));
    assert_eq!(replica.registry().databases().count(), 2);
    replica.ok(Cert("root"), set_limits(Some(2), None));
    let keep = DeleteDatabase { name: "stock".into(), keep_seconds: 3_600 };
    replica.ok(Cert("op"), C::DeleteDatabase(keep));
    for author in ["op", "root"] {
        replica.no(Cert(author), create("third", &[], 0), "LIMIT_EXCEEDED", "");
    }
    replica.ok(Cert("op"), drop_database("Sales"));
    replica.ok(Cert("op"), create("third", &[], 0));
    replica.ok(Cert("root"), set_limits(Some(0), None));
    replica.ok(Cert("op"), create("fourth", &[], 0));
}
