//! A cluster of processes, all roles and three stores, with TLS and tokens: it is used through the SDK, the command
//! line and Redis over TLS; strangers learn what is missing; a tenant moves to another router group; its certificates change while it runs.

use crate::harness;
use crate::harness::roles::Roles;
use crate::harness::{Poll, Ran, undb};
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, IsCa, KeyPair};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, ServerName};
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use undb_proto::v1::export_client::ExportClient;
use undb_proto::v1::meta_client::MetaClient;
use undb_runtime::{Bearer, Credentials, Tls, rpc};
use undb_sdk::{Client, Options, TlsFiles};

const TOKEN: &str = "correct-horse-battery";
/// What runs, and at which of the ports.
const PROCESSES: [(&str, usize); 10] = [
    ("meta", 0),
    ("control", 1),
    ("router", 2),
    ("access", 3),
    ("store-1", 4),
    ("store-2", 7),
    ("store-3", 8),
    ("proxy", 5),
    ("graph", 9),
    ("planner", 12),
];

type Ca = CertifiedIssuer<'static, KeyPair>;

fn ca() -> Ca {
    let mut params = CertificateParams::new(Vec::new()).expect("params");
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    CertifiedIssuer::self_signed(params, KeyPair::generate().expect("a key")).expect("signed")
}

fn identify(roles: &Roles, issuer: &Ca) {
    let key = KeyPair::generate().expect("a key");
    let params = CertificateParams::new(vec!["localhost".into(), "127.0.0.1".into()]).expect("params");
    let certificate = params.signed_by(&key, issuer).expect("signed");
    roles.write("tls.crt", &certificate.pem());
    roles.write("tls.key", &key.serialize_pem());
}

struct Cluster {
    roles: Roles,
    ports: Vec<u16>,
}

impl Cluster {
    fn start(ca: &Ca) -> Self {
        let roles = Roles::new();
        roles.write("ca.crt", &ca.pem());
        identify(&roles, ca);
        roles.write("token", TOKEN);
        roles.write("admin-token", "token-of-admins");
        let address = |_| undb_runtime::listen::unused_address().expect("a free port");
        let ports = (0..14).map(address).map(|a| a.port()).collect();
        let mut cluster = Self { roles, ports };
        for (name, port) in PROCESSES {
            let role = name.split('-').next().unwrap_or(name);
            cluster.roles.write(&format!("{name}.toml"), &cluster.config(name, role, port));
            let admin = format!("127.0.0.1:{}", cluster.ports[13]);
            let env = Vec::from_iter((name == "planner").then_some(("UNDB_ADMIN", admin.as_str())));
            cluster.roles.start_with(name, &env);
        }
        cluster
    }

    fn at(&self, role: usize) -> String {
        format!("localhost:{}", self.ports[role])
    }

    fn file(&self, name: &str) -> String {
        self.roles.file(name)
    }

    fn config(&self, name: &str, role: &str, port: usize) -> String {
        let listen = format!("127.0.0.1:{}", self.ports[port]);
        let http = format!("127.0.0.1:{}", if name == "proxy" { self.ports[6] } else { 0 });
        let (own, advertise) = (self.file(name), self.at(port));
        let token_file = self.file("token");
        let admin_token = match role {
            "proxy" | "graph" => String::new(),
            _ => format!("admin_token_file = {:?}\n", self.file("admin-token")),
        };
        let with_token = |fields: String| format!("token_file = {token_file:?}\n{fields}\n");
        let (meta_at, control_at) = (self.at(0), self.at(1));
        let fields = match role {
            "meta" => with_token(format!("listen = {listen:?}\nadvertise = {advertise:?}\ndir = {own:?}")),
            "control" => with_token(format!(
                "listen = {listen:?}\nadvertise = {advertise:?}\nmeta = [{meta_at:?}]\n[tuning]\nstores_expected = 3"
            )),
            "router" => with_token(format!("listen = {listen:?}\nmeta = [{meta_at:?}]")),
            "access" => {
                with_token(format!("listen = {listen:?}\nmeta = [{meta_at:?}]\nrouters = [{:?}]", self.at(2)))
            }
            "store" => format!(
                "listen = {listen:?}\nadvertise = {advertise:?}\ncontrol = [{control_at:?}]\ndir = {own:?}\ntoken = {TOKEN:?}\n"
            ),
            "graph" => with_token(format!(
                "bolt = {listen:?}\nhttp = \"127.0.0.1:0\"\nendpoints = [{:?}]",
                self.at(3)
            )),
            "planner" => format!("listen = {listen:?}\nendpoints = [{:?}]\nsample_seconds = 1", self.at(3)),
            _ => with_token(format!("resp = {listen:?}\nhttp = {http:?}\nendpoints = [{:?}]", self.at(3))),
        };
        let files = "cert_file = \"${TEST_DIR}/tls.crt\"\nkey_file = \"${TEST_DIR}/tls.key\"\nca_file = \"${TEST_DIR}/ca.crt\"";
        let group = if name.ends_with("-b") { "group = \"b\"\n" } else { "" };
        format!("{group}{admin_token}{fields}\n[tls]\n{files}\n")
    }

    fn options(&self) -> Options {
        let ca_file = self.file("ca.crt").into();
        let tls = TlsFiles { ca_file, cert_file: None, key_file: None };
        Options::new([self.at(3)]).token(Some(TOKEN.into())).tls(Some(tls.into()))
    }

    /// Repeats what may fail while the cluster starts or takes new certificates; fails with the logs.
    async fn until<T, E: std::fmt::Display>(
        &mut self,
        what: &str,
        mut attempt: impl AsyncFnMut(&Self) -> Result<T, E>,
    ) -> T {
        let poll = Poll::new(what).every(Duration::from_millis(200));
        let done = poll.run(async || attempt(self).await.inspect_err(|_| self.roles.all_run())).await;
        done.unwrap_or_else(|error| panic!("{error}\n{}", self.roles.logs()))
    }

    fn undb(&self, args: &[&str], tls: &[&str]) -> Ran {
        let (endpoint, token) = (self.at(3), self.file("admin-token"));
        undb(&[args, &["--endpoint", &endpoint, "--token-file", &token, "--timeout", "5"], tls].concat())
    }

    async fn redis(&self, commands: &str) -> std::io::Result<String> {
        self.say(5, format!("AUTH {TOKEN}\r\n{commands}QUIT\r\n").as_bytes()).await
    }

    /// The handshake, HELLO, and a LOGON without a token.
    async fn bolt(&self) -> std::io::Result<String> {
        let handshake = [0x60, 0x60, 0xB0, 0x17, 0, 0, 4, 5, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0];
        let messages = [0, 3, 0xB1, 0x01, 0xA0, 0, 0, 0, 3, 0xB1, 0x6A, 0xA0, 0, 0];
        self.say(9, &[&handshake[..], &messages].concat()).await
    }

    async fn say(&self, port: usize, bytes: &[u8]) -> std::io::Result<String> {
        let mut roots = rustls::RootCertStore::empty();
        let bundle = std::fs::read(self.file("ca.crt"))?;
        for certificate in CertificateDer::pem_slice_iter(&bundle) {
            roots.add(certificate.expect("PEM")).expect("a CA");
        }
        let provider = Arc::new(undb_runtime::tls::provider());
        let config = rustls::ClientConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .expect("versions")
            .with_root_certificates(roots)
            .with_no_client_auth();
        let stream = tokio::net::TcpStream::connect(("127.0.0.1", self.ports[port])).await?;
        let connector = tokio_rustls::TlsConnector::from(Arc::new(config));
        let name = ServerName::try_from("localhost").expect("a name");
        let mut stream = connector.connect(name, stream).await?;
        stream.write_all(bytes).await?;
        let mut answers = Vec::new();
        // A peer may close without the last word of TLS; what it said before counts.
        let _cut = stream.read_to_end(&mut answers).await;
        Ok(String::from_utf8_lossy(&answers).into_owned())
    }
}

/// In the gate, the runtime's `tls::` tests check peers and replace certificates. `chaos` renews them under load.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: runs with --ignored, and in the scheduled run"]
async fn six_roles_with_tls_are_used_and_change_their_certificates() {
    let (old, new) = (ca(), ca());
    let mut cluster = Cluster::start(&old);
    let table =
        cluster.until("a table", async |c| Client::connect(c.options()).await?.table("default").await).await;
    cluster.until("a write", async |_| table.put("greeting", "hello").await).await;
    let record = table.get("greeting").await.expect("read").expect("written");
    assert_eq!(&record.value[..], b"hello");

    let expected = "+OK\r\n$5\r\nhello\r\n+OK\r\n+OK\r\n";
    // A write whose fate was not known in time may be sent again: it says the same.
    let proxy_answers = async |c: &Cluster| match c.redis("GET greeting\r\nSET more words\r\n").await {
        Ok(answers) if answers == expected => Ok(()),
        Ok(answers) => Err(std::io::Error::other(answers)),
        Err(error) => Err(error),
    };
    cluster.until("the proxy", proxy_answers).await;
    let more = table.get("more").await.expect("read").expect("written by the proxy");
    assert_eq!(&more.value[..], b"words");

    let answers = cluster.until("the graph proxy", async |c| c.bolt().await).await;
    assert!(answers.contains("UNDB") && answers.contains("Security.Unauthorized"), "{answers}");

    from_the_command_line(&cluster);
    // Three replicas a shard: what was written has gone from store to store.
    let ca_file = cluster.file("ca.crt");
    let ran = cluster.undb(&["get", "shards", "-o", "json"], &["--ca-file", &ca_file]);
    let (shards, voters) = (ran.text().matches("\"term\"").count(), ran.text().matches("\"Voter\"").count());
    assert!(shards > 0 && voters == 3 * shards, "{}{}", ran.text(), ran.stderr);
    strangers(&cluster).await;
    backed_up_and_restored(&cluster).await;
    a_certificate_is_a_user(&cluster, &old);
    a_tenant_moves_to_a_group_that_answers_and_is_cut_off_by_no_timer(&mut cluster).await;
    let has_sampled = async |c: &Cluster| {
        let health =
            c.say(12, b"GET /healthz HTTP/1.1\r\nhost: localhost\r\nconnection: close\r\n\r\n").await?;
        assert!(health.ends_with("ok\n"), "{health}");
        let admin = format!("127.0.0.1:{}", c.ports[13]);
        let page = harness::http(&admin, "GET /metrics", "").await.map_err(std::io::Error::other)?;
        if page.contains("days_until_full{") { Ok(()) } else { Err(std::io::Error::other(page)) }
    };
    cluster.until("the planner", has_sampled).await;

    // The CA is replaced: both, then new certificates, then the new one alone.
    cluster.roles.write("ca.crt", &format!("{}{}", old.pem(), new.pem()));
    let both_trusted = Duration::from_secs(12);
    tokio::time::sleep(both_trusted).await;
    identify(&cluster.roles, &new);
    cluster.roles.write("new-ca.crt", &new.pem());
    let renewed = cluster
        .until("the new certificates", async |c| {
            let tls = TlsFiles { ca_file: c.file("new-ca.crt").into(), cert_file: None, key_file: None };
            Client::connect(c.options().tls(Some(tls.into()))).await?.table("default").await
        })
        .await;
    cluster.until("a read under the new CA", async |_| renewed.get("greeting").await).await;
    table.put("greeting", "still here").await.expect("the first client goes on");
}

fn from_the_command_line(cluster: &Cluster) {
    let ca_file = cluster.file("ca.crt");
    let ran = cluster.undb(&["kv", "get", "greeting"], &["--ca-file", &ca_file]);
    assert_eq!((ran.code, ran.text().as_str()), (0, "hello"), "{}", ran.stderr);
    let ran = cluster.undb(&["kv", "get", "greeting"], &[]);
    assert_eq!(ran.code, 4, "{}", ran.stderr);
    assert!(ran.stderr.contains("speaks TLS") && ran.stderr.contains("--ca-file FILE"), "{}", ran.stderr);
    let (proxy, token) = (cluster.at(5), cluster.file("token"));
    let resp = ["resp", "--proxy", &proxy, "--token-file", &token, "--ca-file", &ca_file, "GET", "greeting"];
    let ran = undb(&resp);
    assert_eq!((ran.code, ran.text().as_str()), (0, "hello\n"), "{}", ran.stderr);
    let ran = cluster.undb(&["kv", "get", "greeting"], &["--cert-file", &ca_file]);
    assert!(ran.code == 2 && ran.stderr.contains("give --ca-file FILE too"), "{}", ran.stderr);
}

/// Without a token, and through an access process of its own.
fn a_certificate_is_a_user(cluster: &Cluster, issuer: &Ca) {
    let ca_file = cluster.file("ca.crt");
    let shop = concat!(env!("CARGO_MANIFEST_DIR"), "/../examples/access/shop.yaml");
    harness::until("a policy", || cluster.undb(&["apply", "-f", shop], &["--ca-file", &ca_file]).code == 0);
    let ask = |name: &str, args: &[&str]| {
        let (key, mut params) = (KeyPair::generate().expect("a key"), CertificateParams::default());
        params.distinguished_name.push(rcgen::DnType::CommonName, name);
        let cert = cluster.roles.write("user.crt", &params.signed_by(&key, issuer).expect("signed").pem());
        let key = cluster.roles.write("user.key", &key.serialize_pem());
        let shown = ["--ca-file", &ca_file, "--cert-file", &cert, "--cert-key-file", &key];
        undb(&[args, &["--endpoint", &cluster.at(3)], &shown].concat())
    };
    let ran = ask("billing", &["kv", "put", "--table", "shop-carts", "ann/1", "soap"]);
    assert_eq!(ran.code, 0, "{}", ran.stderr);
    assert_eq!(ask("billing", &["kv", "get", "greeting"]).code, 4);
    assert_eq!(ask("billing", &["status"]).code, 4);
    assert_eq!(ask("stranger", &["kv", "get", "--table", "shop-carts", "ann/1"]).code, 4);
    let acts = cluster.undb(&["access", "audit", "--acts", "--json"], &["--ca-file", &ca_file]).text();
    let applied: Vec<&str> = acts.lines().filter(|line| line.contains("apply tenant shop")).collect();
    assert!(applied.len() == 1 && applied[0].contains(r#""place":"access""#), "{acts}");
}

async fn a_tenant_moves_to_a_group_that_answers_and_is_cut_off_by_no_timer(cluster: &mut Cluster) {
    const ROUTER: usize = 10;
    const PROXY: usize = 11;
    let ca_file = cluster.file("ca.crt");
    let run = |c: &Cluster, args: &[&str]| c.undb(args, &["--ca-file", &ca_file]);
    let apply = |c: &Cluster, name: &str, spec: &str| {
        let head = format!("apiVersion: undb.io/v1alpha1\nkind: RouterGroup\nmetadata: {{name: {name}}}");
        let ran =
            run(c, &["apply", "-f", &c.roles.write("group.yaml", &format!("{head}\nspec: {{{spec}}}"))]);
        if ran.code == 0 { Ok(()) } else { Err(ran.stderr) }
    };
    let spec = |c: &Cluster, router| {
        format!("routers: ['{}'], proxies: ['{}'], tenants: [shop]", c.at(router), c.at(PROXY))
    };
    let has = |text: String, words: &str| if text.contains(words) { Ok(()) } else { Err(text) };
    let listed = |c: &Cluster| run(c, &["get", "routergroups", "-o", "json"]).text();
    assert_eq!(run(cluster, &["access", "add-user", "ann", "--tenant", "shop"]).code, 0);
    let ann = run(cluster, &["access", "token", "ann", "--ttl", "1d"]).text().trim().to_owned();
    let ping = format!("AUTH ann {ann}\r\nPING\r\nQUIT\r\n");
    let redis =
        async |c: &Cluster, port| c.say(port, ping.as_bytes()).await.unwrap_or_else(|e| e.to_string());
    let open = async |c: &Cluster| {
        Client::connect(c.options().token(Some(ann.clone()))).await?.table("shop-carts").await
    };
    let before = cluster.until("ann's table", open).await;

    let refused = apply(cluster, "b", &spec(cluster, 2)).expect_err("that router is of another group");
    assert!(refused.contains("no tenant was moved") && refused.contains("group = \"default\""), "{refused}");
    for (name, role, port) in [("router-b", "router", ROUTER), ("proxy-b", "proxy", PROXY)] {
        cluster.roles.write(&format!("{name}.toml"), &cluster.config(name, role, port));
        cluster.roles.start(name);
    }
    cluster.until("the move", async |c| apply(c, "b", &spec(c, ROUTER))).await;
    cluster.until("the new proxy", async |c| has(redis(c, PROXY).await, "+PONG")).await;
    cluster.until("the old proxy", async |c| has(redis(c, 5).await, "+PONG")).await;

    cluster.until("a grace", async |c| apply(c, "default", "graceSeconds: 0")).await;
    let told = format!("connect to {}", cluster.at(PROXY));
    cluster.until("its end", async |c| has(redis(c, 5).await, &told)).await;
    // The old router refuses the tenant too, so this route is from the new one.
    cluster.until("a new client", async |c| open(c).await?.put("ann/2", "salt").await).await;
    cluster.until("the client of before", async |_| before.put("ann/3", "tea").await).await;

    let is_ready =
        |list: String| if list.contains("shop") && !list.contains("NoRouter") { Ok(()) } else { Err(list) };
    cluster.until("a ready group", async |c| is_ready(listed(c))).await;
    ["router-b", "proxy-b"].into_iter().for_each(|name| cluster.roles.kill(name));
    cluster.until("a group that is not ready", async |c| has(listed(c), "NoRouter")).await;
}

/// Export and bulk load are services of their own, each with its own connection to a store.
async fn backed_up_and_restored(cluster: &Cluster) {
    let (ca_file, place, endpoint) = (cluster.file("ca.crt"), cluster.file("backups"), cluster.at(3));
    let good = |args: &[&str]| {
        let token = cluster.file("admin-token");
        let ran =
            undb(&[args, &["--endpoint", &endpoint, "--token-file", &token, "--ca-file", &ca_file]].concat());
        assert_eq!(ran.code, 0, "{args:?}: {}", ran.stderr);
        ran.text()
    };
    good(&["backup", "create", &place, "--all"]);
    let id = std::fs::read_dir(&place).expect("made").flatten().next().expect("a backup").file_name();
    good(&["restore", &place, &id.to_string_lossy(), "--as", "again"]);
    assert_eq!(good(&["kv", "get", "--table", "again", "greeting"]), "hello");

    let tls = Tls::open(TlsFiles { ca_file: ca_file.into(), cert_file: None, key_file: None }).expect("a CA");
    for token in [None, Some("not-the-right-token")] {
        let credentials = Credentials::new(Bearer::new(token).expect("visible"), Some(tls.clone()));
        let mut store =
            ExportClient::new(rpc::auth_channel(&cluster.at(4), credentials).expect("an address"));
        let refused = store.read(undb_proto::v1::ExportRequest::default()).await.expect_err("a stranger");
        assert_eq!(format!("{:?}", refused.code()), "Unauthenticated", "{refused}");
    }
}

async fn strangers(cluster: &Cluster) {
    let ca_file = cluster.file("ca.crt").into();
    let tls = Tls::open(TlsFiles { ca_file, cert_file: None, key_file: None }).expect("a CA");
    let bearer = Bearer::new(Some("token-of-admins")).expect("visible");
    let channel = rpc::auth_channel(&cluster.at(0), Credentials::new(bearer, Some(tls)));
    let mut meta = MetaClient::new(channel.expect("an address"));
    let status = meta.meta_status(undb_proto::v1::Empty {}).await.expect_err("no certificate");
    assert!(status.message().contains("set cert_file and key_file"), "{status}");

    let mut plain = tokio::net::TcpStream::connect(("127.0.0.1", cluster.ports[5])).await.expect("connected");
    plain.write_all(b"PING\r\n").await.expect("sent");
    let mut answer = String::new();
    plain.read_to_string(&mut answer).await.expect("an answer");
    assert!(answer.starts_with("-ERR this port speaks TLS"), "{answer}");
}
