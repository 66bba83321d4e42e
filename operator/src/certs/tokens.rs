//! Reads and writes the Secret `NAME-token`, which the Pods mount. `rotation` decides its content.

use super::rotation::{ADMIN, CLIENT, Inputs, Pair, Tokens, is_token, lines};
use super::secrets::{Data, Ensured, Wanted, read, secret, text, write};
use crate::apply::api;
use crate::ctx::Ctx;
use crate::error::{Error, Result};
use crate::workload::names;
use k8s_openapi::api::core::v1::Secret;

/// The token with which the operator calls the control plane. Like every process, it sends the first line.
pub fn admin_token(secret: &Secret) -> Option<String> {
    usable_lines(secret.data.as_ref()?, ADMIN).into_iter().next()
}

fn usable_lines(data: &Data, key: &str) -> Vec<String> {
    // A cluster from before there were two tokens uses its single token for everything.
    let key = if data.contains_key(key) { key } else { CLIENT };
    lines(data, key).into_iter().filter(|line| is_token(line)).collect()
}

/// Creates or repairs the Secret, takes a step of a rotation, and returns the tokens for the callers' Secrets.
///
/// `callers`: the Secrets of clients and of administrators, as they are now.
pub(super) async fn ensure(
    ctx: &Ctx,
    wanted: &Wanted<'_>,
    callers: &[Option<Secret>; 2],
    ensured: &mut Ensured,
) -> Result<Pair> {
    let name = names::token_secret(wanted.control_plane);
    if wanted.token_source == Some(name.as_str()) {
        let problem = format!("the operator keeps its copy in {name}; give your Secret another name");
        return Err(Error::invalid("spec.tokens.secretName", problem));
    }
    let found = read(ctx, wanted, &name).await?;
    let data = found.as_ref().and_then(|secret| secret.data.clone()).unwrap_or_default();
    let (mut client, mut admin) = (usable_lines(&data, CLIENT), usable_lines(&data, ADMIN));
    let is_complete = !client.is_empty() && !admin.is_empty();
    let provided = match provided(ctx, wanted).await {
        Err(error) if is_complete && error.needs_a_person() => {
            ensured.problem = Some(error);
            None
        }
        provided => provided?,
    };
    let published = published(callers);

    let (tokens, done, warning) = if is_complete {
        let mut tokens = Tokens::resume(client, admin, &data);
        let done = tokens.advance(&Inputs {
            provided: provided.as_ref(),
            may_generate: wanted.token_source.is_none(),
            request: &wanted.token_rotation,
            published: published.as_ref(),
            now: ctx.clock.now_ms() / 1000,
        });
        let has_bad_line =
            [CLIENT, ADMIN].iter().flat_map(|key| lines(&data, key)).any(|line| !is_token(&line));
        let warning = format!("removed invalid lines from Secret {name}; {TOKEN_FORMAT}");
        (tokens, done, has_bad_line.then_some(("InvalidTokenRemoved", warning)))
    } else {
        let fresh = provided.unwrap_or_else(Pair::generate);
        for (lines, token) in [(&mut client, fresh.client), (&mut admin, fresh.admin)] {
            if lines.is_empty() {
                lines.push(token);
            }
        }
        let was_in_use = found.is_some() || published.is_some() || wanted.has_begun;
        let warning = format!(
            "Secret {name} was missing or lacked a valid token, so its tokens were replaced without an overlap. \
             Requests can fail until all Pods have loaded the new tokens, and clients must read their Secret again"
        );
        let tokens = Tokens::new(client, admin, &wanted.token_rotation);
        (tokens, (!was_in_use).then_some("created tokens"), was_in_use.then_some(("TokensReplaced", warning)))
    };
    let data = tokens.data();
    if lines(&data, ADMIN).iter().all(|token| lines(&data, CLIENT).contains(token)) {
        let problem = "it has only one token, with which no Pod of this version starts; rotate the tokens \
                       before you upgrade the database";
        ensured
            .problem
            .get_or_insert(Error::TokensUnusable { secret: name.clone(), problem: problem.into() });
    }
    write(ctx, wanted, found, secret(wanted, &name, "Opaque", data)).await?;
    ensured.done.extend(done.map(String::from));
    ensured.warnings.extend(warning);
    Ok(tokens.current())
}

const TOKEN_FORMAT: &str = "a token has 8 to 8192 printable ASCII characters and no spaces";

/// The tokens in the user's Secret, if the spec names one.
async fn provided(ctx: &Ctx, wanted: &Wanted<'_>) -> Result<Option<Pair>> {
    let Some(name) = wanted.token_source else { return Ok(None) };
    let unusable = |problem: String| Error::TokensUnusable { secret: name.into(), problem };
    let found = api::<Secret>(ctx, wanted.namespace).get_opt(name).await?;
    let missing = || unusable(format!("it does not exist; create it with the entries {CLIENT} and {ADMIN}"));
    let data = found.ok_or_else(missing)?.data.unwrap_or_default();
    let first = |key: &str| {
        let token = lines(&data, key).into_iter().next().filter(|line| is_token(line));
        token.ok_or_else(|| unusable(format!("the entry {key} is missing or invalid; {TOKEN_FORMAT}")))
    };
    let pair = Pair { client: first(CLIENT)?, admin: first(ADMIN)? };
    if pair.client == pair.admin {
        return Err(unusable(format!(
            "{CLIENT} and {ADMIN} are equal; give administrators a token of their own"
        )));
    }
    Ok(Some(pair))
}

/// The tokens that the callers' Secrets hold now.
fn published([clients, admins]: &[Option<Secret>; 2]) -> Option<Pair> {
    let token = |secret: &Option<Secret>| text(secret.as_ref()?.data.as_ref()?, CLIENT);
    Some(Pair { client: token(clients)?, admin: token(admins)? })
}
