//! The flags that every client command has, and the connection they make.

use crate::exit::{Failure, Outcome};
use clap::Args;
use std::path::PathBuf;
use std::time::Duration;
use undb_sdk::{Admin, Client, Options, Table, Timeouts, TlsFiles, TlsOptions};

/// Where the cluster is and who asks.
#[derive(Args, Clone, Debug)]
#[command(next_help_heading = "Connection")]
pub struct Connect {
    /// Comma-separated HOST:PORT addresses of access servers; one reachable address is enough
    #[arg(long, env = "UNDB_ENDPOINT", default_value = "127.0.0.1:7380", value_delimiter = ',')]
    pub endpoint: Vec<String>,
    #[command(flatten)]
    pub credentials: Credentials,
    /// Request timeout in seconds
    #[arg(long, default_value_t = 10.0, value_name = "SECONDS")]
    pub timeout: f64,
}

/// Who asks, and how the other side is known.
#[derive(Args, Clone, Debug)]
#[command(next_help_heading = "Connection")]
pub struct Credentials {
    /// File that contains the token; alternatively, set UNDB_TOKEN to the token itself
    #[arg(long, env = "UNDB_TOKEN_FILE", value_name = "FILE")]
    pub token_file: Option<PathBuf>,
    /// CA certificate of the cluster (PEM); enables TLS
    #[arg(long, env = "UNDB_CA_FILE", value_name = "FILE")]
    pub ca_file: Option<PathBuf>,
    /// Client certificate (PEM)
    #[arg(long, env = "UNDB_CERT_FILE", value_name = "FILE")]
    pub cert_file: Option<PathBuf>,
    /// Private key of the client certificate (PEM)
    #[arg(long, env = "UNDB_KEY_FILE", value_name = "FILE")]
    pub cert_key_file: Option<PathBuf>,
}

/// Which table, and where.
#[derive(Args, Clone, Debug)]
#[command(next_help_heading = "Connection")]
pub struct OnTable {
    /// Table name
    #[arg(long, default_value = "default", value_name = "NAME")]
    pub table: String,
    #[command(flatten)]
    pub connect: Connect,
}

/// Refuses the default address of a proxy while UNDB_ENDPOINT names another cluster, because the command and the token would reach
/// the wrong one. `remedy` names the variable and the flag that take the proxy's address.
pub fn check_default_proxy(address: &str, remedy: &str) -> Outcome<()> {
    check_endpoint(&std::env::var("UNDB_ENDPOINT").unwrap_or_default(), address, remedy)
}

fn check_endpoint(endpoint: &str, address: &str, remedy: &str) -> Outcome<()> {
    match endpoint {
        "" | "127.0.0.1:7380" | "localhost:7380" => Ok(()),
        _ => Err(Failure::usage(format!(
            "UNDB_ENDPOINT is {endpoint}, but this command connects to a proxy, and the default one at {address} may belong to \
             another cluster; nothing was sent; set {remedy}"
        ))),
    }
}

impl Connect {
    /// The SDK's options.
    pub fn options(&self) -> Outcome<Options> {
        for endpoint in &self.endpoint {
            // Nobody is dialled yet: a wrong address is a wrong command line, and not a cluster that refuses.
            undb_runtime::rpc::channel(endpoint)?;
        }
        let total = seconds(self.timeout)?;
        let defaults = Timeouts::default();
        let timeouts = Timeouts {
            connect: total.min(defaults.connect),
            read: total,
            write: total,
            admin: total.max(defaults.connect),
            ..defaults
        };
        let mut options = Options::new(self.endpoint.clone())
            .token(self.credentials.token()?)
            .tls(self.credentials.tls()?)
            .timeouts(timeouts);
        // A long command follows a rotation of the token. A pipe can be read only once.
        options.token_file = self.credentials.token_file.clone().filter(|file| file.is_file());
        // The commands handle the records of Redis values themselves.
        Ok(options.with_raw_records())
    }

    /// The calls that change or show objects.
    pub fn admin(&self) -> Outcome<Admin> {
        Ok(Admin::new(&self.options()?)?)
    }

    /// A client for data.
    pub async fn client(&self) -> Outcome<Client> {
        Ok(Client::connect(self.options()?).await?)
    }
}

impl Credentials {
    /// The token: of the file if one is named, else of the environment.
    pub fn token(&self) -> Outcome<Option<String>> {
        if let Some(file) = &self.token_file {
            return Ok(Some(undb_runtime::read_token_file(file)?));
        }
        Ok(std::env::var("UNDB_TOKEN").ok().filter(|token| !token.is_empty()))
    }

    /// TLS, if a CA is named.
    pub fn tls(&self) -> Outcome<Option<TlsOptions>> {
        let (cert_file, key_file) = (self.cert_file.clone(), self.cert_key_file.clone());
        match &self.ca_file {
            Some(ca_file) => Ok(Some(TlsFiles { ca_file: ca_file.clone(), cert_file, key_file }.into())),
            None if cert_file.is_some() || key_file.is_some() => {
                Err(Failure::usage("--cert-file and --cert-key-file require TLS: give --ca-file FILE too"))
            }
            None => Ok(None),
        }
    }
}

impl OnTable {
    /// Opens the table.
    pub async fn open(&self) -> Outcome<Table> {
        Ok(self.connect.client().await?.table(&self.table).await?)
    }
}

/// What `--timeout` says.
pub fn seconds(timeout: f64) -> Outcome<Duration> {
    if !(timeout.is_finite() && timeout > 0.0) {
        return Err(Failure::usage(format!(
            "--timeout {timeout}: the number of seconds must be greater than 0"
        )));
    }
    Ok(Duration::from_secs_f64(timeout.min(86_400.0)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_default_proxy_is_refused_unless_the_endpoint_is_the_default_too() {
        let check = |endpoint| check_endpoint(endpoint, "127.0.0.1:7379", "UNDB_PROXY");
        assert!(["", "127.0.0.1:7380", "localhost:7380"].into_iter().all(|endpoint| check(endpoint).is_ok()));
        for endpoint in ["db.example:7380", "127.0.0.1:8380"] {
            assert!(check(endpoint).expect_err("another cluster").message.ends_with("set UNDB_PROXY"));
        }
    }
    use crate::exit::Exit;
    use clap::Parser;

    #[tokio::test]
    async fn the_client_gets_the_token_file_so_that_it_follows_a_rotation() {
        let file = tempfile::NamedTempFile::new().expect("a file");
        std::fs::write(&file, "the-first-token").expect("written");
        let token_file = Some(file.path().to_owned());
        let credentials = Credentials {
            token_file: token_file.clone(),
            ca_file: None,
            cert_file: None,
            cert_key_file: None,
        };
        let connect = Connect { endpoint: vec!["127.0.0.1:7380".into()], credentials, timeout: 1.0 };
        assert_eq!(connect.options().expect("valid").token_file, token_file);
    }

    #[derive(Parser)]
    struct Typed {
        #[command(flatten)]
        connect: Connect,
    }

    #[tokio::test]
    async fn a_wrong_address_is_a_wrong_command_line() {
        let options = |endpoint| Typed::parse_from(["undb", "--endpoint", endpoint]).connect.options();
        assert!(options("127.0.0.1:7380,localhost:7380").is_ok());
        let failure = options("127.0.0.1:7380,localhost").expect_err("no port");
        assert_eq!(failure.exit, Exit::Usage, "{}", failure.message);
    }
}
