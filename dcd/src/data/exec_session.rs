//! Connects a command to a job's starter for an exec session, once its user is checked.

use super::access::may_open_exec_session;
use super::serve::PeerPortContext;
use dc_model::JobUuid;
use dc_model::cluster::{DataReply, DataRequest};
use dc_model::wire::StarterConnectionKind;
use dc_net::PeerIdentity;
use dc_node_client::blocking::{BlockingConn, BlockingConnError};
use dc_starter::client::NodeJobDir;
use dc_starter::transfer::{CONNECT_TIMEOUT_NS, open_starter_connection};

pub(super) fn serve_exec_session(
    client: &mut BlockingConn<'_>,
    who: &PeerIdentity,
    job: JobUuid,
    request: &DataRequest,
    serving: &PeerPortContext,
) -> Result<(), BlockingConnError> {
    let Ok(dir) = NodeJobDir::from_existing(job, serving.jobs.join(job.to_string()), serving.exec.as_ref())
    else {
        return client.send(&DataReply::Refused("the job does not run there any more".to_owned()));
    };
    if !may_open_exec_session(
        who,
        dir.dir(),
        serving.exec.is_some(),
        !matches!(request, DataRequest::Stacks { .. }),
    ) {
        return client.send(&DataReply::Refused("the job belongs to another user".to_owned()));
    }
    let kind = match *request {
        DataRequest::Run { task: Some(task), .. } => StarterConnectionKind::TaskExecSession { task },
        _ => StarterConnectionKind::ExecSession,
    };
    let why = match open_starter_connection(&dir, kind) {
        Err(error) => format!("the job's starter does not answer: {error}"),
        Ok(mut conn) => match BlockingConn::dialled(&mut conn, CONNECT_TIMEOUT_NS) {
            Err(error) => {
                format!("the job's starter takes no visits: {error}")
            }
            Ok(mut starter) => {
                starter.send(request)?;
                forward_both_ways(client, &mut starter)?;
                dc_starter::exec_session::JOB_ENDED_MESSAGE.to_owned()
            }
        },
    };
    client.send(&DataReply::Refused(why))?;
    // A close with unread messages would reset the connection, and the answer could be lost.
    loop {
        client.receive::<DataRequest>(CONNECT_TIMEOUT_NS)?;
    }
}

/// Forwards an exec session's messages between client and starter until the starter's side ends. Only errors of the
/// client's connection are returned.
fn forward_both_ways(
    client: &mut BlockingConn<'_>,
    starter: &mut BlockingConn<'_>,
) -> Result<(), BlockingConnError> {
    while starter.poll([], 0).is_ok() {
        loop {
            match starter.try_receive::<DataReply>() {
                Ok(Some(message)) => client.send(&message)?,
                Ok(None) => break,
                Err(_) => return Ok(()),
            }
        }
        while let Some(message) = client.try_receive::<DataRequest>()? {
            if starter.send(&message).is_err() {
                return Ok(());
            }
        }
        client.poll([starter.poll_interest()], u64::MAX)?;
    }
    Ok(())
}
