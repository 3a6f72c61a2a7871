//! Users (3001-3005) and their access control lists (3006-3010).

use raftmq_auth::{
    Invalid, User,
    wire::{AclInfo, UserInfo, subject_of, user_of},
};
use raftmq_catalog::users::{CreateUser, DeleteAcl, DeleteUser, ListUsers, PutAcl, UpdateUser};
use raftmq_node::error::{Cause, Error};
use raftmq_peers::broker::Broker;
use raftmq_remoting::{RemotingCommand, RequestCode, ResponseCode, body};
use serde::Serialize;

use super::{Handled, Refusal, Request, answer::Answer, success};

pub(super) async fn handle(broker: &Broker, request: &Request) -> Handled {
    let (users, fields) = (&broker.services.users, &request.command.ext_fields);
    let changed = match RequestCode(request.command.code) {
        RequestCode::AUTH_CREATE_USER => {
            users
                .create(request.authorize(CreateUser(user_info(request)?))?)
                .await
        }
        RequestCode::AUTH_UPDATE_USER => {
            users
                .update(request.authorize(UpdateUser(user_info(request)?))?)
                .await
        }
        RequestCode::AUTH_DELETE_USER => {
            users
                .delete(request.authorize(DeleteUser {
                    name: username(request)?,
                    owner: "",
                })?)
                .await
        }
        RequestCode::AUTH_CREATE_ACL | RequestCode::AUTH_UPDATE_ACL => {
            let acl: AclInfo = request.body()?;
            let user = user_of(if acl.subject.is_empty() {
                fields.text("subject")
            } else {
                &acl.subject
            })?;
            users
                .put_acl(request.authorize(PutAcl {
                    user,
                    entries: acl.entries()?,
                })?)
                .await
        }
        RequestCode::AUTH_DELETE_ACL => {
            let only = match fields.text("resource").trim() {
                "" => None,
                resource => Some((fields.text("policyType").parse()?, resource.parse()?)),
            };
            users
                .delete_acl(request.authorize(DeleteAcl {
                    user: user_of(fields.text("subject"))?,
                    only,
                })?)
                .await
        }
        _ => return read(broker, request),
    };
    changed.map(|_| success(request)).map_err(refusal)
}

fn read(broker: &Broker, request: &Request) -> Handled {
    let fields = &request.command.ext_fields;
    let list = |filter| {
        request
            .authorize(ListUsers { filter })
            .map(|asked| broker.services.users.list(asked))
    };
    let find = |name| list(name).map(|users| users.into_iter().find(|user| user.name == name));
    Ok(match RequestCode(request.command.code) {
        RequestCode::AUTH_GET_USER => found(
            request,
            find(username(request)?)?.as_ref().map(UserInfo::of),
        ),
        RequestCode::AUTH_LIST_USER => listed(
            request,
            list(fields.text("filter"))?.iter().map(UserInfo::of),
        )?,
        RequestCode::AUTH_GET_ACL => {
            let missing = || Refusal::new(ResponseCode::NO_PERMISSION, "The user is not exist");
            found(
                request,
                acl_of(
                    find(user_of(fields.text("subject"))?)?.ok_or_else(missing)?,
                    "",
                ),
            )
        }
        _ => {
            let users = list("")?
                .into_iter()
                .filter(|user| subject_of(&user.name).contains(fields.text("subjectFilter")));
            listed(
                request,
                users.filter_map(|user| acl_of(user, fields.text("resourceFilter"))),
            )?
        }
    })
}

fn acl_of(mut user: User, resource_filter: &str) -> Option<AclInfo> {
    user.entries
        .retain(|entry| entry.resource.to_string().contains(resource_filter));
    (!user.entries.is_empty()).then(|| AclInfo::of(&user.name, &user.entries))
}

/// An empty body stands for nothing.
fn found(request: &Request, value: Option<impl Serialize>) -> RemotingCommand {
    success(request).with_body(value.as_ref().map(body::encode).unwrap_or_default())
}

fn listed(request: &Request, values: impl Iterator<Item = impl Serialize>) -> Handled {
    let mut answer = Answer::to(RequestCode(request.command.code));
    let mut values = values.peekable();
    if values.peek().is_some() {
        answer.list(values)?;
    }
    Ok(success(request).with_body(answer.finish()))
}

fn username(request: &Request) -> Result<&str, Refusal> {
    let name = request
        .command
        .ext_fields
        .get("username")
        .filter(|name| !name.trim().is_empty());
    name.ok_or_else(|| Refusal::new(ResponseCode::INVALID_PARAMETER, "The username is blank"))
}

fn user_info(request: &Request) -> Result<UserInfo, Refusal> {
    let username = username(request)?.to_owned();
    Ok(UserInfo {
        username,
        ..request.body()?
    })
}

/// RocketMQ answers most mistakes in these requests as it answers a lack of permission.
fn refusal(error: Error) -> Refusal {
    match error.cause {
        Cause::InvalidArgument | Cause::Conflict => Invalid(error.text).into(),
        _ => error.into(),
    }
}
