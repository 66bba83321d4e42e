//! The Secret of an application, and the user whose only token lies in it.
//!
//! ```text
//! revoke the user's tokens that are not in the Secret -> none is left: add a new one -> write the Secret
//! ```
//! So what is written into a Secret works at once, and a pass that dies leaves at most a token that nobody has. A token
//! is never added twice: one that a person has revoked does not come back.

use crate::apply::{FIELD_MANAGER, api, owner_reference};
use crate::control::ControlApi;
use crate::ctx::Ctx;
use crate::declared::{self, USERS};
use crate::driver::Subject;
use crate::error::{Error, Result};
use crate::workload::{LABEL_MANAGED_BY, names};
use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1::Secret;
use kube::ResourceExt;
use kube::api::PostParams;
use kube::runtime::events::EventType;
use std::collections::BTreeMap;
use undb_access::{new_token, token_hash, token_id};
use undb_crd::AccessPolicy;
use undb_proto::v1::{self, change_access_request::Change};

/// Who shows the token of a policy's Secret.
pub(super) fn user_of(policy: &str) -> String {
    format!("secret-{policy}")
}

/// Makes the user, if the policy has a Secret. The answer is the ids of its tokens.
pub(super) async fn keep_user(control: &dyn ControlApi, policy: &AccessPolicy) -> Result<Vec<String>> {
    if policy.spec.secret_name.is_none() {
        return Ok(Vec::new());
    }
    let name = user_of(&policy.name_any());
    let Some(user) = declared::shown(control, USERS, &name).await? else {
        let user = v1::PutUser { name, tenant: policy.spec.tenant.clone(), is_service: true };
        control.change_access(Change::PutUser(user)).await?;
        return Ok(Vec::new());
    };
    let tokens = user["status"]["tokens"].as_array().into_iter().flatten();
    Ok(tokens.filter_map(|token| token["id"].as_str()).map(String::from).collect())
}

/// Makes or mends the Secret, if the policy has one. `tokens`: those of `keep_user`.
pub(super) async fn keep(
    ctx: &Ctx,
    control: &dyn ControlApi,
    subject: &Subject<AccessPolicy>,
    tokens: &[String],
) -> Result<()> {
    let Subject { object: policy, namespace, .. } = subject;
    let Some(name) = &policy.spec.secret_name else { return Ok(()) };
    let (secrets, user) = (api::<Secret>(ctx, namespace), user_of(&subject.name));
    let mut data = whereabouts(ctx, namespace, &subject.control_plane()?.name_any()).await?;
    let found = secrets.get_opt(name).await?;
    let held = found.as_ref().map(|found| token_in(found, policy)).transpose()?.flatten();
    let held_id = held.as_deref().map(|token| token_id(&token_hash(token)));
    for id in tokens.iter().filter(|id| Some(*id) != held_id.as_ref()) {
        let revoke = v1::RevokeToken { user: user.clone(), token_id: id.clone() };
        control.change_access(Change::RevokeToken(revoke)).await?;
    }
    let token = match held.filter(|_| held_id.is_some_and(|id| tokens.contains(&id))) {
        Some(token) => token,
        None => add_token(ctx, control, subject, name).await?,
    };
    data.insert("user".into(), ByteString(user.into_bytes()));
    data.insert("token".into(), ByteString(token.into_bytes()));

    // From what was read, with its version: of two operators one is refused and looks again.
    let mut secret = found.clone().unwrap_or_default();
    secret.metadata.name = Some(name.clone());
    secret.metadata.owner_references = Some(vec![owner_reference(policy)?]);
    secret.labels_mut().insert(LABEL_MANAGED_BY.into(), FIELD_MANAGER.into());
    secret.data = Some(data);
    let secret = crate::apply::labelled(ctx, secret);
    let refused = |error| Error::of_write::<Secret>(name, error);
    let params = PostParams { field_manager: Some(FIELD_MANAGER.into()), ..PostParams::default() };
    match found {
        None => secrets.create(&params, &secret).await.map_err(refused)?,
        Some(found) if found != secret => secrets.replace(name, &params, &secret).await.map_err(refused)?,
        Some(found) => found,
    };
    Ok(())
}

/// Endpoint and authorities, as every client gets them.
pub(crate) async fn whereabouts(
    ctx: &Ctx,
    namespace: &str,
    control_plane: &str,
) -> Result<BTreeMap<String, ByteString>> {
    let name = names::client_secret(control_plane);
    let Some(found) = api::<Secret>(ctx, namespace).get_opt(&name).await? else {
        let remedy = "the operator creates it for the ControlPlane; check the ControlPlane's status".into();
        return Err(Error::Missing { what: "Secret", name, remedy });
    };
    let mut data = found.data.unwrap_or_default();
    data.retain(|key, _| key == "endpoint" || key == "ca.crt");
    Ok(data)
}

/// None: the Secret is of a former policy of this name, and not collected yet. Its holders get nothing of this one.
fn token_in(secret: &Secret, policy: &AccessPolicy) -> Result<Option<String>> {
    let ours = owner_reference(policy)?;
    let mut owners = secret.owner_references().iter();
    let Some(owner) = owners.find(|owner| owner.kind == ours.kind && owner.name == ours.name) else {
        let problem = format!(
            "Secret {} exists and is not owned by this policy; delete the Secret or this policy",
            secret.name_any()
        );
        return Err(Error::invalid("spec.secretName", problem));
    };
    let token = secret.data.as_ref().and_then(|data| data.get("token")).filter(|_| owner.uid == ours.uid);
    Ok(token.and_then(|token| String::from_utf8(token.0.clone()).ok()))
}

async fn add_token(
    ctx: &Ctx,
    control: &dyn ControlApi,
    subject: &Subject<AccessPolicy>,
    secret: &str,
) -> Result<String> {
    let user = user_of(&subject.name);
    let token = new_token(&user, rand::random());
    let hash = token_hash(&token);
    let told = format!("issued token {} of user {user} for Secret {secret}", token_id(&hash));
    let add = v1::AddToken { user, hash, ttl_ms: 0, note: "made by the operator".into() };
    control.change_access(Change::AddToken(add)).await?;
    ctx.event(&subject.object, EventType::Normal, "TokenMade", told).await;
    Ok(token)
}
