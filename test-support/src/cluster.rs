//! A cluster whose roles are processes of their own.

use super::process::{Env, Process};
use super::roles::{self, Addresses, Port, Role, Tokens};
use super::{Certificates, DiskCopy, HarnessError, Machines, Result, binary, temp_dir};
use std::path::{Path, PathBuf};
use tempfile::TempDir;

/// How large a cluster is.
#[derive(Clone, Copy, Debug)]
pub struct Shape {
    /// Metadata members.
    pub members: u64,
    /// Stores.
    pub stores: u64,
    /// What its processes ask for; none: nothing.
    pub tokens: Option<Tokens>,
    /// How many files and connections each process may have open; none: as many as this one.
    pub descriptors: Option<u32>,
}

/// The options of a cluster that most tests leave at their defaults.
#[derive(Clone, Copy, Default)]
pub struct Setup<'a> {
    /// Enables TLS at every port except those of `--admin`.
    pub tls: Option<&'a Certificates>,
    /// StoreClusters that are applied before the stores start.
    pub store_clusters: &'a [String],
    /// The token and the TLS settings with which the StoreClusters are applied. Their endpoints are ignored.
    pub credentials: Option<&'a undb_sdk::Options>,
    /// The `undb` to run instead of [`binary`].
    pub program: Option<&'a Path>,
    /// The directory in which the cluster's own directory is created.
    pub parent_dir: Option<&'a Path>,
    /// Leaves out the Redis and HTTP proxy.
    pub without_proxy: bool,
    /// Gives every process a machine of its own under its name, including the processes that are added later.
    pub machines: Option<&'a Machines>,
}

/// Where a graph proxy serves.
#[derive(Clone, Debug)]
pub struct GraphProxy {
    pub bolt: String,
    pub http: String,
}

/// A running cluster in a directory of its own.
pub struct Cluster {
    /// Killed first when the cluster is dropped.
    processes: Vec<Process>,
    addresses: Addresses,
    ports: Vec<Port>,
    tokens: Option<Tokens>,
    program: PathBuf,
    machines: Option<Machines>,
    dir: TempDir,
}

impl Cluster {
    /// Starts every role and waits until all are ready.
    pub async fn start(shape: Shape) -> Result<Cluster> {
        Self::start_with(shape, |_| Ok(Env::new())).await
    }

    /// The same, with environment variables for each process by its name.
    pub async fn start_with(shape: Shape, env: impl Fn(&str) -> Result<Env>) -> Result<Cluster> {
        Self::launch(shape, Setup::default(), |role| env(&role.name)).await
    }

    /// The same, with each role as `change` leaves it.
    pub async fn start_changed(shape: Shape, change: impl Fn(&mut Role)) -> Result<Cluster> {
        let prepare = |role: &mut Role| {
            change(role);
            Ok(Env::new())
        };
        Self::launch(shape, Setup::default(), prepare).await
    }

    /// The same, with these StoreClusters applied before the stores start, which `change` may put into them.
    pub async fn start_in_classes(
        shape: Shape,
        store_clusters: &[String],
        change: impl Fn(&mut Role) -> Result<()>,
    ) -> Result<Cluster> {
        Self::launch(shape, Setup { store_clusters, ..Setup::default() }, |role| {
            change(role).map(|()| Env::new())
        })
        .await
    }

    /// The same, with TLS at every port but those of `--admin`.
    pub async fn start_with_tls(shape: Shape, certificates: &Certificates) -> Result<Cluster> {
        Self::launch(shape, Setup { tls: Some(certificates), ..Setup::default() }, |_| Ok(Env::new())).await
    }

    /// Starts a cluster with TLS and a link process, all at the address `ip` of a network namespace. Returns the link's address too.
    pub async fn start_site(
        shape: Shape,
        certificates: &Certificates,
        (namespace, ip): (&str, &str),
        secrets_dir: &Path,
        env: &Env,
    ) -> Result<(Cluster, String)> {
        let moved = |text: &String| text.replace("127.0.0.1", ip);
        let into_namespace = |role: &mut Role| {
            (role.config, role.listen, role.admin) =
                (moved(&role.config), moved(&role.listen), moved(&role.admin));
            role.flags = role.flags.iter().map(moved).collect();
            role.limits.push(format!("exec ip netns exec {namespace} \"$0\" \"$@\""));
            Ok(env.clone())
        };
        let mut cluster =
            Self::launch(shape, Setup { tls: Some(certificates), ..Setup::default() }, into_namespace)
                .await?;
        let mut role = roles::link(&cluster.addresses, cluster.dir.path(), secrets_dir)?;
        certificates.add_to(std::slice::from_mut(&mut role), cluster.dir.path())?;
        let env = into_namespace(&mut role)?;
        cluster.processes.push(role.process(&cluster.program, cluster.dir.path())?.env(env));
        cluster.addresses.access = moved(&cluster.addresses.access);
        cluster.wait_ready().await?;
        Ok((cluster, role.listen))
    }

    /// Starts every role, and waits until all are ready. `prepare` may change a role, and returns its environment.
    pub async fn launch(
        shape: Shape,
        setup: Setup<'_>,
        prepare: impl Fn(&mut Role) -> Result<Env>,
    ) -> Result<Cluster> {
        let Setup { tls, store_clusters, credentials, program, parent_dir, without_proxy, machines } = setup;
        let program = program.map_or_else(binary, |program| Ok(program.into()))?;
        let dir = temp_dir(parent_dir)?;
        let to = Addresses::pick(shape.members)?;
        let mut all: Vec<Role> = Vec::new();
        for id in 1..=shape.members {
            all.push(roles::meta(&to, dir.path(), id)?);
        }
        all.push(roles::control(&to, shape.stores)?);
        all.push(roles::router(&to, dir.path())?);
        all.push(roles::access(&to)?);
        for number in 1..=shape.stores {
            all.push(roles::store(&to, dir.path(), number)?);
        }
        if !without_proxy {
            all.push(if tls.is_some() { roles::proxy_with_tls(&to)? } else { roles::proxy(&to)? });
        }
        if let Some(certificates) = tls {
            certificates.add_to(&mut all, dir.path())?;
        }
        if let Some(tokens) = &shape.tokens {
            tokens.write(dir.path()).map_err(HarnessError::io("writing the tokens"))?;
            all.iter_mut().for_each(|role| tokens.add_to(role, dir.path()));
        }
        let prepared = |role: &mut Role| {
            role.limits.extend(shape.descriptors.map(|descriptors| format!("ulimit -n {descriptors}")));
            let env = prepare(role)?;
            Ok(role.process(&program, dir.path())?.env(env).env(machine_env(machines, &role.name)?))
        };
        let processes = all.iter_mut().map(prepared).collect::<Result<Vec<_>>>()?;
        let ports = all.iter().flat_map(Role::ports).collect();
        let (tokens, machines) = (shape.tokens, machines.cloned());
        let mut cluster = Cluster { processes, addresses: to, ports, tokens, program, machines, dir };
        let waits = |process: &Process| !store_clusters.is_empty() && process.name.starts_with("store");
        for process in cluster.processes.iter_mut().filter(|process| !waits(process)) {
            process.start()?;
        }
        let mut options = credentials.cloned().unwrap_or_else(|| undb_sdk::Options::new([""]));
        options.endpoints = vec![cluster.endpoint().into()];
        for object in store_clusters {
            super::apply(&options, object).await?;
        }
        cluster.wait_ready().await?;
        Ok(cluster)
    }

    /// Starts one more store, in a cluster without tokens and TLS.
    pub async fn add_store(&mut self, number: u64) -> Result<()> {
        let role = roles::store(&self.addresses, self.dir.path(), number)?;
        self.add(&role).await
    }

    /// Starts a link process, in a cluster without tokens and TLS, and returns its address.
    pub async fn add_link(&mut self) -> Result<String> {
        let role = roles::plain_link(&self.addresses)?;
        self.add(&role).await.map(|()| role.listen)
    }

    /// Starts another process, and waits until it is ready.
    pub async fn add(&mut self, role: &Role) -> Result<()> {
        self.add_with_env(role, Env::new()).await
    }

    /// Like `add`, with further environment variables.
    pub async fn add_with_env(&mut self, role: &Role, mut env: Env) -> Result<()> {
        env.extend(machine_env(self.machines.as_ref(), &role.name)?);
        let mut started = role.process(&self.program, self.dir.path())?.env(env);
        started.start()?;
        started.wait_ready().await?;
        self.ports.extend(role.ports());
        self.processes.push(started);
        Ok(())
    }

    /// Copies the directory of a store or a metadata member. A running process is frozen meanwhile.
    pub async fn copy_disk(&mut self, name: &str) -> Result<DiskCopy> {
        let dir = self.dir.path().join(name);
        let process = self.process(name)?;
        if !process.is_running() {
            return DiskCopy::take(dir);
        }
        process.freeze().await?;
        let copy = DiskCopy::take(dir);
        process.thaw()?;
        copy
    }

    /// Returns the process `clone`, which has the settings of `store`, its own address, and `disk` as its directory. It has not
    /// started yet, and the cluster does not own it.
    pub fn clone_store(&self, store: &str, disk: &DiskCopy, clone: &str) -> Result<Process> {
        let dir = self.dir.path();
        let config = std::fs::read_to_string(dir.join(format!("{store}.toml")));
        let config = config.map_err(HarnessError::io("reading a configuration"))?;
        let is_own = |line: &&str| ["dir =", "listen =", "advertise ="].iter().any(|it| line.starts_with(it));
        let shared: Vec<&str> = config.lines().filter(|line| !is_own(line)).collect();
        let mut role = Role { name: clone.into(), ..roles::store(&self.addresses, dir, 0)? };
        role.config =
            format!("dir = {:?}\nlisten = {:?}\n{}\n", dir.join(clone), role.listen, shared.join("\n"));
        disk.write_to(&dir.join(clone))?;
        role.process(&self.program, dir)
    }

    /// Starts another proxy that serves all tables, in a cluster without tokens and TLS, and returns its Redis address.
    pub async fn add_proxy(&mut self, name: &str) -> Result<String> {
        let to = Addresses { access: self.addresses.access.clone(), ..Addresses::pick(0)? };
        let mut role = Role { name: name.into(), ..roles::proxy(&to)? };
        role.config += "tables = [\"default\", \"*\"]\n";
        self.add(&role).await.map(|()| to.resp)
    }

    /// Starts a proxy that serves all tables, and returns the address of its gateway.
    pub async fn add_gateway(&mut self, name: &str, tls: Option<&Certificates>) -> Result<String> {
        let (to, gateway) = (
            Addresses { access: self.addresses.access.clone(), ..Addresses::pick(0)? },
            super::unused_address()?,
        );
        let mut role = if tls.is_some() { roles::proxy_with_tls(&to)? } else { roles::proxy(&to)? };
        role.name = name.into();
        role.config += &format!("grpc = {gateway:?}\ntables = [\"*\"]\n");
        self.tokens.iter().for_each(|tokens| tokens.add_to(&mut role, self.dir.path()));
        tls.map_or(Ok(()), |tls| tls.add_to(std::slice::from_mut(&mut role), self.dir.path()))?;
        self.add(&role).await.map(|()| gateway)
    }

    /// Starts `router-NAME` and `proxy-NAME` of a router group, without TLS; returns the addresses of the router, of Redis and of HTTP.
    pub async fn add_group(
        &mut self,
        name: &str,
        tokens: &Tokens,
        change: impl Fn(&mut Role),
    ) -> Result<(String, String, String)> {
        let (meta, access) = (self.addresses.meta.clone(), self.addresses.access.clone());
        let to = Addresses { meta, access, ..Addresses::pick(0)? };
        for mut role in [roles::router(&to, &self.dir.path().join(name))?, roles::proxy(&to)?] {
            role.name = format!("{}-{name}", role.name);
            role.config += &format!("group = {name:?}\n");
            tokens.add_to(&mut role, self.dir.path());
            change(&mut role);
            self.add(&role).await?;
        }
        Ok((to.router, to.resp, to.http))
    }

    /// Starts a graph proxy that serves all tables, `graph` first; without TLS.
    pub async fn add_graph(&mut self, name: &str, change: impl Fn(&mut Role)) -> Result<GraphProxy> {
        let mut role = roles::graph(&self.addresses, name)?;
        self.tokens.iter().for_each(|tokens| tokens.add_to(&mut role, self.dir.path()));
        change(&mut role);
        self.add(&role).await?;
        Ok(GraphProxy { bolt: role.listen, http: role.http.unwrap_or_default() })
    }

    /// Waits until every process is ready; those that were killed are started first.
    pub async fn wait_ready(&mut self) -> Result<()> {
        for process in &mut self.processes {
            if !process.is_running() {
                process.kill();
                process.start()?;
            }
        }
        for process in &mut self.processes {
            process.wait_ready().await?;
        }
        Ok(())
    }

    /// Where clients begin.
    pub fn endpoint(&self) -> &str {
        &self.addresses.access
    }

    /// Where Redis clients connect.
    pub fn resp(&self) -> &str {
        &self.addresses.resp
    }

    /// Where HTTP clients connect.
    pub fn http(&self) -> &str {
        &self.addresses.http
    }

    /// Of every process: where it serves, and where it can be asked whether it is ready.
    pub fn ports(&self) -> &[Port] {
        &self.ports
    }

    /// Where each store has its directory, by the name of its process.
    pub fn dir(&self) -> &Path {
        self.dir.path()
    }

    /// All its processes.
    pub fn processes(&mut self) -> &mut [Process] {
        &mut self.processes
    }

    /// Iterates over its processes, in the order in which they were added.
    pub fn iter(&self) -> impl Iterator<Item = &Process> {
        self.processes.iter()
    }

    /// Returns the process with this name, such as `store-1`.
    pub fn process(&mut self, name: &str) -> Result<&mut Process> {
        let found = self.processes.iter_mut().find(|process| process.name == name);
        found.ok_or_else(|| HarnessError::Other(format!("the cluster has no process {name}")))
    }

    /// Returns the address at which the process with this name serves.
    pub fn address_of(&self, name: &str) -> Option<&str> {
        self.ports.iter().find(|port| port.process == name).map(|port| port.address.as_str())
    }

    /// Returns the addresses that the configuration of another role needs.
    pub fn addresses(&self) -> &Addresses {
        &self.addresses
    }

    /// The process that serves at this address.
    pub fn process_at(&mut self, address: &str) -> Option<&mut Process> {
        let name = &self.ports.iter().find(|port| port.address == address)?.process;
        self.processes.iter_mut().find(|process| process.name == *name)
    }

    /// Ends everything, and passes on what a case has found. After a failure logs and data are kept.
    pub fn end<T, E>(mut self, case: &str, found: std::result::Result<T, E>) -> std::result::Result<T, E> {
        self.processes.clear();
        if found.is_err() {
            println!("{case}: logs and data are kept in {}", self.dir.keep().display());
        }
        found
    }
}

fn machine_env(machines: Option<&Machines>, name: &str) -> Result<Env> {
    machines.map_or(Ok(Env::new()), |machines| machines.env(name))
}
