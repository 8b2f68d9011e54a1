//! The operations that describe or administer the node and its cluster.

use super::backup::BackupResponse;
use super::call::Call;
use super::respond;
use super::running::Operation;
use crate::cluster::change::{ChangeError, ChangeRequest};
use crate::http::server::response::ContentType;
use crate::http::server::status::Status;
use crate::node::api::conn::context::Context;
use crate::node::api::conn::slot::State;
use crate::node::api::request::op::NodeOp;
use crate::node::api::response::error::ApiError;
use crate::node::api::response::{collection, openapi};
use crate::node::core::Core;
use crate::node::messages::address::ReplyTo;
use crate::node::messages::mesh::{CoreRequest, Reply};
use crate::node::messages::status::{StatusPurpose, not_ready_reasons};

/// Like [`super::start`]. Most of these operations send one request, whose outcome is their response.
pub(super) fn start(context: &mut Context<'_>, call: Call, op: NodeOp) -> Result<Option<State>, ApiError> {
    let Context { core, admin, encoder, .. } = context;
    let encoder = *encoder;
    let operator = ReplyTo::Operator(call.id);
    let answer = |context: &mut Context<'_>, status, kind, extra: &[_], body: &str| {
        Ok(respond(context, call.is_first, |out| {
            encoder.answer(out, call.options.frame, status, kind, extra, body.as_bytes())
        }))
    };
    match op {
        NodeOp::Peer => unreachable!("the connection upgrades itself"),
        NodeOp::Compaction { starts } => core.shards.request_compaction(starts, operator)?,
        NodeOp::Repair { starts } => {
            if starts {
                begin_full_pass(core)?;
            }
            admin.request_node_status(core, call.id, StatusPurpose::Repair)?;
        }
        NodeOp::Config => admin.report_settings(core, operator),
        NodeOp::Cluster => {
            core.shards.check_capacity(0)?;
            core.request(0, operator, CoreRequest::ClusterStatus);
        }
        NodeOp::Reconfigure(request) => reconfigure(core, operator, request)?,
        NodeOp::Top { of_cluster } => admin.top.start(core, operator, of_cluster)?,
        NodeOp::Health => admin.request_node_status(core, call.id, StatusPurpose::Health)?,
        NodeOp::Root { endpoints } => {
            admin.request_node_status(core, call.id, StatusPurpose::FrontPage { endpoints })?
        }
        NodeOp::Metrics { prometheus, scope } => {
            let purpose = if prometheus { StatusPurpose::Prometheus } else { StatusPurpose::Metrics };
            admin.request_node_status(core, call.id, purpose)?;
            return Ok(Some(State::Admin(scope)));
        }
        NodeOp::Backup(request) => {
            let backup = BackupResponse::start(core, call.id, *request)?;
            return Ok(Some(State::running(Operation::Backup(backup))));
        }
        NodeOp::Ready => {
            let view = core.cluster().map(|cluster| cluster.members.view(&cluster.peers));
            let reasons = not_ready_reasons(view.as_ref(), context.stopping);
            return Ok(respond(context, call.is_first, |out| encoder.ready(out, call.options, &reasons)));
        }
        NodeOp::Options { allow, requested_headers } => {
            let encode = |out: &mut _| encoder.options(out, call.options, allow, &requested_headers);
            return Ok(respond(context, call.is_first, encode));
        }
        NodeOp::OpenApi => return answer(context, Status::Ok, ContentType::Json, &[], &openapi::DESCRIPTION),
        NodeOp::Page(file) => return answer(context, Status::Ok, file.kind, &[file.field], file.body),
        NodeOp::Collection(prefix) => {
            return answer(context, Status::Multistatus, ContentType::Xml, &[], &collection::describe(&prefix));
        }
    }
    Ok(Some(State::Admin(None)))
}

/// Starts a full pass of anti-entropy on every core.
fn begin_full_pass(core: &mut Core) -> Result<(), ApiError> {
    if core.members().is_none_or(|members| members.config.anti_entropy.every.is_none()) {
        return Err(ApiError::RepairDisabled);
    }
    for to in 0..core.shards.owners.cores() {
        core.request(to, ReplyTo::Discard, CoreRequest::BeginFullPass);
    }
    Ok(())
}

/// Starts a membership change or, without a request, cancels the one in progress.
fn reconfigure(core: &mut Core, operator: ReplyTo, request: Option<Box<ChangeRequest>>) -> Result<(), ApiError> {
    core.shards.check_capacity(0)?;
    if core.members().is_none() {
        let why = "this node runs alone: restart it and the new nodes with a -peers that names them all or, if it has \
                   data, restart it with -join and no -peers, and keep those settings";
        core.reply(operator, Reply::Changed(Box::new(Err(ChangeError::Refused(why.to_owned())))));
    } else {
        core.request(0, operator, CoreRequest::Change(request));
    }
    Ok(())
}
