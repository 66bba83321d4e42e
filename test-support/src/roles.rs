//! The configuration file of each role, as a person would write it for one machine.

use super::{HarnessError, Process, Ready, Result, unused_address};
use std::fmt::Write;
use std::path::Path;

/// A role's process: its name, its configuration, and where it can be asked whether it is ready.
pub struct Role {
    /// `undb run ROLE`.
    pub role: &'static str,
    /// Unique in the cluster.
    pub name: String,
    /// TOML.
    pub config: String,
    /// Where it serves.
    pub listen: String,
    /// HOST:PORT of /readyz and /metrics.
    pub admin: String,
    /// Where the HTTP clients of a proxy or a graph proxy connect.
    pub http: Option<String>,
    /// What `undb run ROLE` is given beside its configuration.
    pub flags: Vec<String>,
    /// Commands of the shell that becomes its process, to set limits.
    pub limits: Vec<String>,
    /// Another `undb` than that of this version.
    pub program: Option<std::path::PathBuf>,
}

/// What a port speaks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Speaks {
    /// gRPC.
    Rpc,
    /// HTTP.
    Http,
    /// The Redis protocol.
    Resp,
}

/// A port of a process.
#[derive(Clone, Debug)]
pub struct Port {
    /// The name of the process.
    pub process: String,
    /// HOST:PORT.
    pub address: String,
    /// What it speaks.
    pub speaks: Speaks,
}

impl Role {
    /// Writes the configuration into `dir`, and returns a process that has not started yet.
    pub fn process(&self, program: &Path, dir: &Path) -> Result<Process> {
        let program = self.program.as_deref().unwrap_or(program);
        let config = dir.join(format!("{}.toml", self.name));
        std::fs::write(&config, &self.config).map_err(HarnessError::io("writing a configuration"))?;
        let args = ["run", self.role, "--config"].map(String::from).into_iter();
        let args = args.chain([config.display().to_string()]).chain(self.flags.iter().cloned());
        let ready = Ready::Http(self.admin.clone());
        if self.limits.is_empty() {
            return Ok(Process::new(&self.name, program, args.collect(), dir, ready));
        }
        // `exec`, so that the shell becomes the process that is measured and killed.
        let limited = format!("{} && exec \"$0\" \"$@\"", self.limits.join(" && "));
        let args = ["-c".into(), limited, program.display().to_string()].into_iter().chain(args).collect();
        Ok(Process::new(&self.name, Path::new("/bin/sh"), args, dir, ready))
    }

    /// What it serves on, and where it can be asked whether it is ready.
    pub fn ports(&self) -> [Port; 2] {
        let speaks = if self.role == "proxy" { Speaks::Resp } else { Speaks::Rpc };
        let port =
            |address: &String, speaks| Port { process: self.name.clone(), address: address.clone(), speaks };
        [port(&self.listen, speaks), port(&self.admin, Speaks::Http)]
    }
}

/// The two tokens of a cluster.
#[derive(Clone, Copy, Debug)]
pub struct Tokens {
    /// Opens tables.
    pub client: &'static str,
    /// Opens everything.
    pub admin: &'static str,
}

impl Tokens {
    /// Into the files that roles read.
    pub fn write(&self, dir: &Path) -> std::io::Result<()> {
        std::fs::write(dir.join("token"), self.client)?;
        std::fs::write(dir.join("admin-token"), self.admin)
    }

    /// Names the files in a configuration.
    pub fn add_to(&self, role: &mut Role, dir: &Path) {
        let file = |name: &str| dir.join(name).display().to_string();
        let mut fields = format!("token_file = {:?}\n", file("token"));
        if !["proxy", "graph"].contains(&role.role) {
            // Writing to a string cannot fail.
            let _ = writeln!(fields, "admin_token_file = {:?}", file("admin-token"));
        }
        // Before the tables of the file.
        role.config.insert_str(0, &fields);
    }
}

/// Addresses that roles are told about one another.
pub struct Addresses {
    pub meta: Vec<String>,
    pub control: String,
    pub router: String,
    pub access: String,
    pub resp: String,
    pub http: String,
}

impl Addresses {
    pub fn pick(members: u64) -> Result<Addresses> {
        Ok(Addresses {
            meta: (0..members).map(|_| unused_address()).collect::<Result<_>>()?,
            control: unused_address()?,
            router: unused_address()?,
            access: unused_address()?,
            resp: unused_address()?,
            http: unused_address()?,
        })
    }
}

fn list(addresses: &[String]) -> String {
    let quoted: Vec<String> = addresses.iter().map(|a| format!("{a:?}")).collect();
    format!("[{}]", quoted.join(", "))
}

fn role(role: &'static str, name: String, listen: &str, config: String) -> Result<Role> {
    let admin = unused_address()?;
    let flags = vec!["--admin".into(), admin.clone()];
    Ok(Role {
        role,
        name,
        config,
        listen: listen.to_owned(),
        admin,
        http: None,
        flags,
        limits: Vec::new(),
        program: None,
    })
}

pub fn meta(to: &Addresses, dir: &Path, id: u64) -> Result<Role> {
    let name = format!("meta-{id}");
    let listen = &to.meta[id as usize - 1];
    let mut own = format!(
        "listen = {listen:?}\ndir = {:?}\ncluster_id = \"e2e\"\nmember_id = {id}\n",
        dir.join(&name).display().to_string()
    );
    for (i, address) in to.meta.iter().enumerate() {
        // Writing to a string cannot fail.
        let _ = write!(own, "\n[[members]]\nid = {}\naddress = {address:?}\n", i + 1);
    }
    role("meta", name, listen, own)
}

pub fn control(to: &Addresses, stores: u64) -> Result<Role> {
    let own = format!(
        "listen = {:?}\nmeta = {}\n\n[tuning]\nlease_ttl_ms = 3000\nstores_expected = {stores}\n",
        to.control,
        list(&to.meta)
    );
    role("control", "control".into(), &to.control, own)
}

pub fn router(to: &Addresses, dir: &Path) -> Result<Role> {
    let last_good = dir.join("router-last-good").display().to_string();
    let own =
        format!("listen = {:?}\nmeta = {}\nlast_good_file = {last_good:?}\n", to.router, list(&to.meta));
    role("router", "router".into(), &to.router, own)
}

pub fn access(to: &Addresses) -> Result<Role> {
    let own = format!("listen = {:?}\nmeta = {}\nrouters = [{:?}]\n", to.access, list(&to.meta), to.router);
    role("access", "access".into(), &to.access, own)
}

pub fn store(to: &Addresses, dir: &Path, number: u64) -> Result<Role> {
    let (name, listen) = (format!("store-{number}"), unused_address()?);
    let own = format!(
        "dir = {:?}\nlisten = {:?}\ncontrol = [{:?}]\nzone = \"zone-{number}\"\ndisk_reserve_bytes = 67108864\n",
        dir.join(&name).display().to_string(),
        listen,
        to.control
    );
    role("store", name, &listen, own)
}

pub fn proxy(to: &Addresses) -> Result<Role> {
    let own = format!("resp = {:?}\nhttp = {:?}\nendpoints = [{:?}]\n", to.resp, to.http, to.access);
    Ok(Role { http: Some(to.http.clone()), ..role("proxy", "proxy".into(), &to.resp, own)? })
}

pub fn graph(to: &Addresses, name: &str) -> Result<Role> {
    let (bolt, http) = (unused_address()?, unused_address()?);
    let own = format!(
        "bolt = {bolt:?}\nhttp = {http:?}\nendpoints = [{:?}]\ntables = [\"graph\", \"*\"]\n",
        to.access
    );
    Ok(Role { http: Some(http), ..role("graph", name.into(), &bolt, own)? })
}

/// A link process for a cluster without tokens and TLS.
pub fn plain_link(to: &Addresses) -> Result<Role> {
    let listen = unused_address()?;
    let own = format!("listen = {listen:?}\nadvertise = {listen:?}\nendpoints = [{:?}]\n", to.access);
    role("link", "link".into(), &listen, own)
}

/// A link process for a cluster with tokens.
pub fn link(to: &Addresses, dir: &Path, secrets_dir: &Path) -> Result<Role> {
    let (listen, token) = (unused_address()?, dir.join("admin-token"));
    let own = format!(
        "listen = {listen:?}\nendpoints = [{:?}]\nadmin_token_file = {token:?}\nsecrets_dir = {secrets_dir:?}\n",
        to.access
    );
    role("link", "link".into(), &listen, own)
}

/// A proxy that requires TLS, also if it is of an earlier release.
pub fn proxy_with_tls(to: &Addresses) -> Result<Role> {
    let plain = proxy(to)?;
    Ok(Role { config: plain.config + "resp_tls = true\n", ..plain })
}
