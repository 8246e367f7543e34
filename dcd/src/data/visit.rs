//! Connects a command to a job's starter for an exec session, once its user is checked.

use super::access::may_visit;
use super::serve::Serving;
use dc_model::JobUuid;
use dc_model::cluster::{FromData, ToData};
use dc_model::wire::Opening;
use dc_net::Identity;
use dc_node_client::line::{Line, LineError};
use dc_starter::client::JobDir;
use dc_starter::transfer::{UP_NS, open};

pub(super) fn serve(
    client: &mut Line<'_>,
    who: &Identity,
    job: JobUuid,
    request: &FromData,
    serving: &Serving,
) -> Result<(), LineError> {
    let Ok(dir) = JobDir::of(job, serving.jobs.join(job.to_string()), serving.exec.as_ref()) else {
        return client.say(&ToData::No("the job does not run there any more".to_owned()));
    };
    if !may_visit(who, dir.dir(), serving.exec.is_some(), !matches!(request, FromData::Stacks { .. })) {
        return client.say(&ToData::No("the job belongs to another user".to_owned()));
    }
    let why = match open(&dir, Opening::Visit) {
        Err(error) => format!("the job's starter does not answer: {error}"),
        Ok(mut conn) => match Line::dialled(&mut conn, UP_NS) {
            Err(error) => {
                format!("the job's starter takes no visits, and may be of an older release: {error}")
            }
            Ok(mut starter) => {
                starter.say(request)?;
                forward(client, &mut starter)?;
                dc_starter::visit::ENDED.to_owned()
            }
        },
    };
    client.say(&ToData::No(why))?;
    // A close with unread messages would reset the connection, and the answer could be lost.
    loop {
        client.hear::<FromData>(UP_NS)?;
    }
}

/// Forwards messages both ways until the starter's side ends. An error is the client's.
fn forward(client: &mut Line<'_>, starter: &mut Line<'_>) -> Result<(), LineError> {
    while starter.poll([], 0).is_ok() {
        loop {
            match starter.try_hear::<ToData>() {
                Ok(Some(message)) => client.say(&message)?,
                Ok(None) => break,
                Err(_) => return Ok(()),
            }
        }
        while let Some(message) = client.try_hear::<FromData>()? {
            if starter.say(&message).is_err() {
                return Ok(());
            }
        }
        client.poll([starter.awaited()], u64::MAX)?;
    }
    Ok(())
}
