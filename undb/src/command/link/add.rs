//! `undb link add`: creates a table at another site, and applies the TableLink at both.

use super::{Link, Patience, Selection, conclude, for_each, links};
use crate::command::get::{Kind, fetch};
use crate::connect::{Connect, Credentials};
use crate::exit::{Exit, Failure, Outcome};
use crate::output;
use serde_json::{Value, json};
use std::path::PathBuf;
use std::time::{Duration, Instant};
use undb_sdk::{Admin, Client, Options};
use undb_spec::{
    ByteSize, LinkMode, LinkPrimary, LinkProgress, LinkSite, Object, PeerProgress, TableLink, TableLinkSpec,
};
use undb_types::SITE_ID_MAX;

/// A link process that has just started reports within this time.
const REPORTS_WITHIN: Duration = Duration::from_secs(5);

/// Replicate a table to another cluster, where it is created if it does not exist
#[derive(Debug, clap::Args)]
pub struct Args {
    #[command(flatten)]
    selection: Selection,
    /// Comma-separated HOST:PORT addresses of the other cluster's access servers
    #[arg(long, value_name = "ENDPOINT", value_delimiter = ',', required = true, help_heading = "Link")]
    to: Vec<String>,
    /// File with the other cluster's administrator token; the token of this cluster is never sent there
    #[arg(long, value_name = "FILE", help_heading = "Link")]
    to_token_file: Option<PathBuf>,
    /// CA certificate of the other cluster [default: the same as for this cluster]
    #[arg(long, value_name = "FILE", help_heading = "Link")]
    to_ca_file: Option<PathBuf>,
    /// Client certificate for the other cluster (PEM)
    #[arg(long, value_name = "FILE", help_heading = "Link")]
    to_cert_file: Option<PathBuf>,
    /// Private key of that certificate (PEM)
    #[arg(long, value_name = "FILE", help_heading = "Link")]
    to_cert_key_file: Option<PathBuf>,
    /// Name of this site, unless the table is already linked
    #[arg(long, value_name = "NAME", default_value = "east", help_heading = "Link")]
    site: String,
    /// Name of the other site
    #[arg(long, value_name = "NAME", default_value = "west", help_heading = "Link")]
    to_site: String,
    /// Let both sites take writes; the last write wins
    #[arg(long, help_heading = "Link")]
    active: bool,
    /// Authenticate with the Secrets that are named after the sites; needed if a cluster has tokens or TLS
    #[arg(long, help_heading = "Link")]
    with_secrets: bool,
    /// Maximum compressed bytes per second between the sites, such as 50Mi [default: unlimited]
    #[arg(long, value_name = "BYTES", help_heading = "Link")]
    rate: Option<ByteSize>,
    /// StoreCluster of a table that is created [default: as at this site]
    #[arg(long, value_name = "NAME", help_heading = "Link")]
    store_cluster: Option<String>,
    /// Allow a link between encrypted and unencrypted stores
    #[arg(long, help_heading = "Link")]
    allow_unencrypted: bool,
    /// Link the table even if only one site has finalized the upgrade that converts its keys with a {hash tag}
    #[arg(long, help_heading = "Link")]
    ignore_hash_tags: bool,
    #[command(flatten)]
    patience: Patience,
}

/// One of the two clusters.
struct Side {
    client: Client,
    admin: Admin,
    /// The address of its link processes.
    endpoint: String,
}

/// What is applied for one table.
struct Plan {
    tables: [Value; 2],
    links: [Link; 2],
}

/// Checks all tables at both sites before it changes any.
pub async fn run(args: Args) -> Outcome {
    let (own, other) = (args.selection.connect.options()?, args.other_options().map_err(at_other_site)?);
    let is_secured = own.token.is_some() || other.token.is_some() || other.tls.is_some();
    if is_secured && !args.with_secrets {
        return Err(Failure::usage(
            "a cluster with tokens or TLS needs a Secret for each site; create them, and add --with-secrets \
             (docs/operate/replicate-between-sites.md)",
        ));
    }
    let sides = [Side::open(own).await?, Side::open(other).await.map_err(at_other_site)?];
    if sides[0].client.cluster_id() == sides[1].client.cluster_id() {
        return Err(Failure::invalid("--to names this cluster; give the access address of another one"));
    }
    let mut known = links(&sides[0].admin, "").await?;
    known.retain(|link| !link.is_removed());
    let mut plans = Vec::new();
    for table in
        fetch(&sides[0].admin, Kind::Tables, args.selection.table.as_deref().unwrap_or_default(), "").await?
    {
        plans.push(args.plan(&sides, table, &known).await?);
    }
    for Plan { tables, links } in &plans {
        for ((side, table), link) in sides.iter().zip(tables).zip(links) {
            crate::command::set::create_or_track(&side.admin, table).await?;
            link.apply(&side.admin).await?;
        }
    }
    let await_copy = async |Plan { links: [link, _], .. }: &Plan| {
        let (name, spec) = (link.object.name(), &link.object.spec);
        let has_ended = |status: &LinkProgress| status.ready || status.phase == "Paused";
        let unaware = |status: &LinkProgress| {
            let refuses = |peer: &&PeerProgress| peer.site != spec.site && is_unlisted(peer);
            status.peers.iter().find(refuses).map(|peer| peer.site.clone())
        };
        // A refusal from before this command may still be in the status.
        let began = Instant::now();
        let is_blocked =
            |status: &LinkProgress| began.elapsed() > REPORTS_WITHIN && unaware(status).is_some();
        let status = args
            .patience
            .until(&sides[1].admin, name, |status| has_ended(status) || is_blocked(status))
            .await
            .map_err(at_other_site)?;
        if let Some(site) = unaware(&status) {
            output::line(format!(
                "table {}: site {} joins when site {site} lists it too; run the same command against site {site}",
                spec.table, args.to_site
            ))?;
            return Ok(());
        }
        args.patience.until(&sides[0].admin, name, has_ended).await?;
        let role = if spec.mode == LinkMode::Active { "takes writes too" } else { "is a standby" };
        output::line(format!(
            "table {} is linked: site {} has a complete copy, and {role}",
            spec.table, args.to_site
        ))
    };
    let mut failures = Vec::new();
    let done = for_each(plans.iter().map(await_copy), &mut failures).await;
    conclude(done.len(), failures)
}

/// Returns true if the peer does not list this site. Released links give that refusal no code, so only its text identifies it.
fn is_unlisted(peer: &PeerProgress) -> bool {
    peer.reason.starts_with(undb_link::UNLISTED)
}

fn at_other_site(mut failure: Failure) -> Failure {
    let message = failure.message.replace("--endpoint", "--to").replace(" or set UNDB_TOKEN", "");
    let message = message.replace("--token-file", "--to-token-file").replace("--ca-file", "--to-ca-file");
    let message = message.replace("--cert-", "--to-cert-");
    failure.message = format!("at the other site: {message}");
    failure
}

impl Side {
    async fn open(options: Options) -> Outcome<Self> {
        let (admin, began) = (Admin::new(&options)?, Instant::now());
        loop {
            let endpoint = admin.exchange_links(Default::default()).await?.endpoint;
            if !endpoint.is_empty() {
                return Ok(Self { client: Client::connect(options).await?, admin, endpoint });
            }
            if began.elapsed() >= REPORTS_WITHIN {
                let why =
                    "no link process has reported its address; run `undb run link`, with `advertise` set";
                return Err(Failure::new(Exit::Unavailable, why));
            }
            tokio::time::sleep(super::POLL_INTERVAL).await;
        }
    }
}

impl Args {
    /// Returns the options for the other cluster, which gets only the credentials that were given for it.
    fn other_options(&self) -> Outcome<Options> {
        let own = &self.selection.connect;
        let credentials = Credentials {
            token_file: self.to_token_file.clone(),
            ca_file: self.to_ca_file.clone().or(own.credentials.ca_file.clone()),
            cert_file: self.to_cert_file.clone(),
            cert_key_file: self.to_cert_key_file.clone(),
        };
        let mut options = Connect { endpoint: self.to.clone(), credentials, ..own.clone() }.options()?;
        // Without a file, the token is that of UNDB_TOKEN, which belongs to this cluster.
        options.token.take_if(|_| self.to_token_file.is_none());
        Ok(options)
    }

    async fn plan(&self, sides: &[Side; 2], mut table: Value, known: &[Link]) -> Outcome<Plan> {
        let name = output::field(&table, "/metadata/name");
        let known = known.iter().find(|link| link.object.spec.table == name);
        let mut link = self.link(sides, &name, known)?;
        let mut other_link = Link { object: link.object.clone(), status: LinkProgress::default() };
        other_link.object.spec.site.clone_from(&self.to_site);

        let mut other_table = match fetch(&sides[1].admin, Kind::Tables, &name, "").await {
            Ok(mut found) => found.pop().unwrap_or_default(),
            Err(failure) if failure.exit == Exit::NotFound => Value::Null,
            Err(failure) => return Err(at_other_site(failure)),
        };
        let is_resumed = known.is_some_and(|link| link.object.spec.site_named(&self.to_site).is_some())
            && links(&sides[1].admin, link.object.name()).await.is_ok();
        let has_tags = sides[0].client.table(&name).await?.hash_tags();
        if other_table.is_null() {
            other_table = json!({"apiVersion": table["apiVersion"], "kind": "Table", "metadata": {"name": name}, "spec": table["spec"]});
            if let Some(store_cluster) = &self.store_cluster {
                other_table["spec"]["storeCluster"] = store_cluster.as_str().into();
            }
            // The spec of a table can omit its naming.
            if !has_tags && !self.ignore_hash_tags {
                other_table["spec"]["literalKeys"] = true.into();
            }
        } else if other_table["spec"]["partitioning"]["type"] != table["spec"]["partitioning"]["type"] {
            return Err(Failure::invalid(format!(
                "table {name} has another type of partitioning at the other site; delete it there"
            )));
        } else {
            let other = sides[1].client.table(&name).await?.at_this_site();
            if other.hash_tags() != has_tags && !self.ignore_hash_tags {
                return Err(Failure::invalid(format!(
                    "table {name} stores keys under their hash tags at only one of the two sites; finalize \
                     the upgrade at both sites, or add --ignore-hash-tags if there are no such keys"
                )));
            }
            let first_key = undb_sdk::ScanOptions::all().keys_only().page_len(1);
            if !is_resumed && other.scan(first_key)?.next().await?.is_some() {
                return Err(Failure::invalid(format!(
                    "table {name} has records at the other site; delete the table there first"
                )));
            }
        }
        let store_cluster = output::field(&other_table, "/spec/storeCluster");
        let found =
            fetch(&sides[1].admin, Kind::StoreClusters, &store_cluster, "").await.map_err(at_other_site)?;
        let is_encrypted = table["status"]["encrypted"] == true;
        let is_other_encrypted = found.iter().any(|found| found["status"]["encrypted"] == true);
        link.object.spec.allow_unencrypted |= is_encrypted && self.allow_unencrypted;
        other_link.object.spec.allow_unencrypted = is_other_encrypted && self.allow_unencrypted;
        let is_allowed = if is_encrypted { &link } else { &other_link }.object.spec.allow_unencrypted;
        if is_encrypted != is_other_encrypted && !is_allowed && !is_resumed {
            let [own, other] =
                if is_encrypted { ["encrypted", "unencrypted"] } else { ["unencrypted", "encrypted"] };
            return Err(Failure::invalid(format!(
                "table {name} is on {own} stores, but StoreCluster {store_cluster} of the other site is {other}; choose \
                 another with --store-cluster, or add --allow-unencrypted"
            )));
        }
        for (side, table) in sides.iter().zip([&mut table, &mut other_table]) {
            table.as_object_mut().map(|fields| fields.remove("status"));
            if table["spec"]["changes"].is_null() {
                table["spec"]["changes"] = json!({});
            }
            side.admin.apply(table.to_string(), true).await?;
        }
        Ok(Plan { tables: [table, other_table], links: [link, other_link] })
    }

    /// Returns the link of this site, with the other site in it.
    fn link(&self, sides: &[Side; 2], table: &str, known: Option<&Link>) -> Outcome<Link> {
        let site = |name: &String, id: u8, side: &Side| LinkSite {
            name: name.clone(),
            id,
            endpoint: side.endpoint.clone(),
            secret_name: self.with_secrets.then(|| name.clone()),
        };
        let mode = if self.active { LinkMode::Active } else { LinkMode::Standby };
        let mut object = known.map(|link| link.object.clone()).unwrap_or_else(|| {
            let spec = TableLinkSpec {
                table: table.into(),
                site: self.site.clone(),
                mode,
                primary: LinkPrimary { site: self.site.clone(), epoch: 1, ..Default::default() },
                sites: vec![site(&self.site, 1, &sides[0])],
                ignore_hash_tags: self.ignore_hash_tags,
                ..Default::default()
            };
            TableLink::new(TableLink::KIND, table, spec)
        });
        let spec = &mut object.spec;
        if let Some(status) =
            known.map(|link| &link.status).filter(|status| spec.site_named(&status.primary).is_some())
        {
            spec.primary =
                LinkPrimary { site: status.primary.clone(), epoch: status.epoch, ..Default::default() };
        }
        spec.bytes_per_second = self.rate.or(spec.bytes_per_second);
        if self.active && spec.mode != mode {
            return Err(Failure::invalid(format!(
                "table {table} already has a standby link, and the mode of a link cannot change"
            )));
        }
        match spec.site_named(&self.to_site) {
            Some(listed) if listed.name != spec.site && listed.endpoint == sides[1].endpoint => {}
            Some(_) => {
                let why = format!(
                    "--to-site: {} is the name of another site of table {table}; choose a different one",
                    self.to_site
                );
                return Err(Failure::invalid(why));
            }
            None => {
                let id = (1..=SITE_ID_MAX).find(|id| spec.sites.iter().all(|site| site.id != *id));
                spec.sites.push(site(&self.to_site, id.unwrap_or(SITE_ID_MAX), &sides[1]));
            }
        }
        match Object::TableLink(object.clone()).violations().first() {
            Some(violation) => Err(Failure::invalid(format!("the TableLink would be invalid: {violation}"))),
            None => Ok(Link { object, status: LinkProgress::default() }),
        }
    }
}
