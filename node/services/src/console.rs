//! The admin console: runs a script in a worker process, and makes its calls in the caller's name.

mod calls;

use std::sync::Arc;

use rookery_authz::ServerOperation;
use rookery_base::cpu;
use rookery_edge::{convert, decision::Call};
use rookery_proto::console::v1::{
    RunScriptRequest, RunScriptResponse, ScriptEnd, run_script_response::Event,
};
use rookery_script::{Console, Program};
use tonic::Status;

use self::calls::Calls;
use crate::{
    Services,
    audit::busy,
    contract::Answers,
    diagnostics::stream::{self, Record, Sink},
    limits,
};

service! {
    /// The console service.
}

impl Service {
    pub(crate) async fn run_script(
        &self,
        call: Call<RunScriptRequest>,
    ) -> Result<Answers<RunScriptResponse>, Status> {
        let (script, bytes_max) = (call.message.script.clone(), limits::CONSOLE_SCRIPT_BYTES_MAX);
        if script.trim().is_empty() {
            return Err(convert::invalid("script", "must not be empty"));
        }
        if script.len() > bytes_max {
            return Err(convert::invalid("script", format!("must be at most {bytes_max} bytes")));
        }
        let slots = Arc::clone(&self.0.console_slots);
        let slot = slots.try_acquire_owned().map_err(|_| busy("console scripts"))?;
        let record = Record {
            operation: ServerOperation::RunAdminScript,
            target: "console".to_owned(),
            details: script.clone(),
        };
        stream::open(&self.0, call, record, move |sink| async move {
            let end = run_within_limit(&script, &sink).await?;
            drop(slot);
            sink.send(RunScriptResponse { event: Some(Event::End(end)) }).await
        })
        .await
    }
}

/// The reason why a script did not reach its end.
enum Stop {
    Script(rookery_script::Error),
    /// The caller has lost the clearance, or does not read the stream.
    Stream(Status),
}

async fn run_within_limit(
    script: &str,
    sink: &Sink<RunScriptResponse>,
) -> Result<ScriptEnd, Status> {
    // A script can convert large messages in any step.
    cpu::heavy_call().await;
    let limit = limits::CONSOLE_DURATION_MAX;
    let (error, position) = match tokio::time::timeout(limit, run(script, sink)).await {
        Ok(Ok(())) => return Ok(ScriptEnd::default()),
        Ok(Err(Stop::Stream(status))) => return Err(status),
        Ok(Err(Stop::Script(rookery_script::Error::Script(failure)))) => {
            (failure.message, failure.position)
        }
        Ok(Err(Stop::Script(error @ rookery_script::Error::Unavailable(_)))) => {
            tracing::warn!(%error, "could not run a console script");
            (error.to_string(), None)
        }
        Err(_) => (format!("the script ran for more than {} seconds", limit.as_secs()), None),
    };
    // An empty text would mean success, and `throw ""` has one.
    let error = if error.is_empty() { "an exception without a text".to_owned() } else { error };
    let (line, column) = position.unwrap_or_default();
    Ok(ScriptEnd { error, line, column })
}

async fn run(script: &str, sink: &Sink<RunScriptResponse>) -> Result<(), Stop> {
    let calls = Calls::new(&sink.services);
    let send = |event| sink.send(RunScriptResponse { event: Some(event) });
    let mut console = Console::start(&Program::current(), script).await.map_err(Stop::Script)?;
    loop {
        match console.next_event().await.map_err(Stop::Script)? {
            rookery_script::Event::End => return Ok(()),
            rookery_script::Event::Print(text) => {
                send(Event::Output(text)).await.map_err(Stop::Stream)?;
            }
            rookery_script::Event::Call { method, request } => {
                // The call has a decision of its own, but may need less than the clearance for the console.
                let (_, context) = sink.decide().await.map_err(Stop::Stream)?;
                let (answer, made) = calls.make(&context, &method, &request).await;
                if let Some(made) = made {
                    send(Event::Call(made)).await.map_err(Stop::Stream)?;
                }
                console.answer(&answer).await.map_err(Stop::Script)?;
            }
        }
    }
}
