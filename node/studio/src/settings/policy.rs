//! The parts of the security policy that concern backups and tasks: outbound rules and the minimum retention.

use rookery_proto::security::v1::{
    ChangeOutboundRulesRequest, GetSecurityPolicyRequest, OutboundRule, SecurityPolicy,
    SetSecurityPolicyRequest,
};
use serde::Deserialize;
use tonic::Status;

use super::PAGE;
use crate::{
    answer::{Answer, ErrorPage},
    contract::Calls,
    form_body::FormBody,
    notice::{self, Notice},
    prompt::Prompt,
    visit::Visit,
    words,
};

pub(super) const ALLOW: &str = "/studio/settings/outbound";
pub(super) const REMOVE: &str = "/studio/settings/outbound/remove";
pub(super) const RETENTION: &str = "/studio/settings/backup-retention";

const OPERATION: &str = "set-security-policy";

pub(super) async fn load(calls: &Calls) -> Result<SecurityPolicy, Status> {
    let response = calls.trust().get_security_policy(GetSecurityPolicyRequest {}).await?;
    Ok(response.into_inner().policy.unwrap_or_default())
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct RuleForm {
    destination: String,
    internal: bool,
    plaintext: bool,
    confirmed: bool,
    request_id: String,
}

/// `POST /studio/settings/outbound`.
pub(super) async fn allow(visit: Visit, FormBody(form): FormBody<RuleForm>) -> Answer {
    let Visit { calls, frame } = visit;
    let RuleForm { destination, internal, plaintext, confirmed, request_id } = form;
    let destination = destination.trim().to_owned();
    if !confirmed {
        let mut consequences = vec![
            "Administrators of any database can make the nodes send its data to this destination.",
            "An existing rule for the same destination is replaced.",
        ];
        if internal {
            consequences.push("The nodes may connect to loopback and private addresses.");
        }
        if plaintext {
            consequences.push("The nodes may connect without TLS. Others can read such traffic.");
        }
        let prompt = Prompt {
            from: PAGE,
            action: ALLOW,
            operation: OPERATION,
            title: format!("Allow connections to {destination}"),
            consequences,
            button: "Allow connections",
            fields: vec![
                ("destination", destination),
                ("internal", internal.to_string()),
                ("plaintext", plaintext.to_string()),
            ],
        };
        return Ok(prompt.show(frame));
    }
    let request = ChangeOutboundRulesRequest {
        allow: vec![OutboundRule { destination: destination.clone(), internal, plaintext }],
        remove: Vec::new(),
        request_id: request_id.clone(),
    };
    let response = calls.trust().change_outbound_rules(request).await;
    response.map_err(ErrorPage::of_form(&frame, &request_id))?;
    Ok(notice::done(frame.area(), Notice::OutboundRuleSaved, &destination))
}

/// `POST /studio/settings/outbound/remove`.
pub(super) async fn remove(visit: Visit, FormBody(form): FormBody<RuleForm>) -> Answer {
    let Visit { calls, frame } = visit;
    if !form.confirmed {
        let prompt = Prompt {
            from: PAGE,
            action: REMOVE,
            operation: OPERATION,
            title: format!("Remove the rule for {}", form.destination),
            consequences: vec![
                "Backups and tasks that need this rule fail, including those that are running.",
            ],
            button: "Remove rule",
            fields: vec![("destination", form.destination)],
        };
        return Ok(prompt.show(frame));
    }
    let request = ChangeOutboundRulesRequest {
        allow: Vec::new(),
        remove: vec![form.destination.clone()],
        request_id: form.request_id.clone(),
    };
    let response = calls.trust().change_outbound_rules(request).await;
    response.map_err(ErrorPage::of_form(&frame, &form.request_id))?;
    Ok(notice::done(frame.area(), Notice::OutboundRuleRemoved, &form.destination))
}

#[derive(Deserialize)]
pub(super) struct RetentionForm {
    days: u32,
    #[serde(default)]
    confirmed: bool,
}

/// `POST /studio/settings/backup-retention`.
pub(super) async fn set_retention(visit: Visit, FormBody(form): FormBody<RetentionForm>) -> Answer {
    let Visit { calls, frame } = visit;
    let mut policy = load(&calls).await.map_err(ErrorPage::before_change(&frame))?;
    let days = words::several(u64::from(form.days), "day");
    let before = policy.backup_keep_days_min.replace(form.days);
    if !form.confirmed && before.is_some_and(|before| form.days < before) {
        let prompt = Prompt {
            from: PAGE,
            action: RETENTION,
            operation: OPERATION,
            title: format!("Lower the minimum retention to {days}"),
            consequences: vec!["Schedules with a short retention can delete their backups sooner."],
            button: "Save minimum",
            fields: vec![("days", form.days.to_string())],
        };
        return Ok(prompt.show(frame));
    }
    // The call replaces the whole policy. The etag keeps it from undoing a concurrent change of another field.
    let expected_etag = policy.etag.clone();
    let request =
        SetSecurityPolicyRequest { policy: Some(policy), expected_etag, request_id: String::new() };
    calls.trust().set_security_policy(request).await.map_err(ErrorPage::on(&frame))?;
    Ok(notice::done(frame.area(), Notice::BackupRetentionSaved, &days))
}
