//! The support contract, and the limits on databases and tasks.

use rookery_proto::config::v1::{ActivateLicenceRequest, SetLicenceLimitsRequest, SupportContract};
use serde::Deserialize;
use tonic::Status;

use super::PAGE;
use crate::{
    answer::{Answer, ErrorPage},
    form_body::FormBody,
    notice::{self, Notice},
    prompt::{EmptyForm, Prompt},
    time_fields,
    visit::Visit,
};

pub(super) const REMOVE: &str = "/studio/settings/licence/remove";

#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct ContractForm {
    holder: String,
    number: String,
    contact: String,
    /// The last day in UTC.
    valid_until: String,
    request_id: String,
}

/// `POST /studio/settings/licence`.
pub(super) async fn activate(visit: Visit, FormBody(form): FormBody<ContractForm>) -> Answer {
    let Visit { calls, frame } = visit;
    let ContractForm { holder, number, contact, valid_until, request_id } = form;
    let end = time_fields::parse_time(&format!("{valid_until} 23:59:59"));
    let Some(valid_until_unix_ms) = end else {
        let why = "The last day of the contract must be a date such as 2030-12-31.";
        return Err(ErrorPage::before_change(&frame)(Status::invalid_argument(why)));
    };
    let contract = Some(SupportContract { holder, number, contact, valid_until_unix_ms });
    let request = ActivateLicenceRequest { contract, request_id: request_id.clone() };
    let response = calls.licence().activate_licence(request).await;
    response.map_err(ErrorPage::of_form(&frame, &request_id))?;
    Ok(notice::done(frame.area(), Notice::ContractSaved, ""))
}

/// `POST /studio/settings/licence/remove`.
pub(super) async fn remove(visit: Visit, FormBody(form): FormBody<EmptyForm>) -> Answer {
    let Visit { calls, frame } = visit;
    if !form.confirmed {
        let prompt = Prompt {
            from: PAGE,
            action: REMOVE,
            operation: "activate-licence",
            title: "Remove the support contract".to_owned(),
            consequences: vec![
                "Its details are deleted. The limits stay, and all features keep working.",
            ],
            button: "Remove contract",
            fields: Vec::new(),
        };
        return Ok(prompt.show(frame));
    }
    let request = ActivateLicenceRequest { contract: None, request_id: form.request_id.clone() };
    let response = calls.licence().activate_licence(request).await;
    response.map_err(ErrorPage::of_form(&frame, &form.request_id))?;
    Ok(notice::done(frame.area(), Notice::ContractRemoved, ""))
}

#[derive(Deserialize)]
pub(super) struct LimitsForm {
    databases: u32,
    tasks: u32,
    #[serde(default)]
    request_id: String,
}

/// `POST /studio/settings/limits`.
pub(super) async fn set_limits(visit: Visit, FormBody(form): FormBody<LimitsForm>) -> Answer {
    let Visit { calls, frame } = visit;
    let request = SetLicenceLimitsRequest {
        databases_max: Some(form.databases),
        tasks_max: Some(form.tasks),
        request_id: form.request_id.clone(),
    };
    let response = calls.licence().set_licence_limits(request).await;
    response.map_err(ErrorPage::of_form(&frame, &form.request_id))?;
    Ok(notice::done(frame.area(), Notice::LimitsSaved, ""))
}
