//! The link process of `undb dev`. Other sites store its address, so it keeps its port across restarts.

use super::Args;
use super::directory::Directory;
use crate::exit::{Failure, Outcome};
use crate::output;
use undb_runtime::admin::Readiness;
use undb_runtime::{Shutdown, rpc};

const ADDRESS_FILE: &str = "link-address";

pub async fn start(
    args: &Args,
    directory: &Directory,
    api: &str,
    shutdown: Shutdown,
) -> Outcome<undb_link::Running> {
    let file = directory.path.join(ADDRESS_FILE);
    let known = std::fs::read_to_string(&file).ok().map(|text| text.trim().to_owned());
    let usual =
        known.clone().or_else(|| args.api.ends_with(":7380").then(|| undb_link::Config::default().listen));
    let listen = match (&args.link, usual) {
        (Some(given), _) => given.clone(),
        (None, Some(usual)) if rpc::bind(&usual, "--link").await.is_ok() => usual,
        (None, _) => undb_runtime::listen::unused_address().map_err(Failure::local)?.to_string(),
    };
    let config = undb_link::Config {
        listen,
        endpoints: vec![api.to_owned()],
        admin_token_file: args.admin_token_file.clone(),
        secrets_dir: directory.path.join("link-secrets"),
        ..undb_link::Config::default()
    };
    let running = undb_link::start(config, Readiness::default(), shutdown).await?;
    let address = running.address.to_string();
    match known {
        None => std::fs::write(&file, address).map_err(|error| Failure::file(&file, &error))?,
        Some(known) if known != address && args.link.is_none() => {
            output::note(format_args!("{known} is in use, so other sites cannot reach this one for now"));
        }
        Some(_) => {}
    }
    Ok(running)
}
