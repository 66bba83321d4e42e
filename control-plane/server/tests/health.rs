//! The verdict remembers roles and backup schedules across a restart of cluster control.

use crate::support::{channel, eventually, shutdown, tuning};
use serde_json::json;
use undb_proto::v1::{self, admin_client::AdminClient, health_client::HealthClient};
use undb_runtime::listen::unused_address;
use undb_runtime::{Concern, Concerns};
use undb_sdk::{Admin, Options};
use undb_server::report::{self, Process};
use undb_server::{access, control, meta, routing};

/// Waits until the problems have exactly these subjects. The cluster has no stores, which is left out.
async fn expect_subjects(admin: &Admin, expected: &[&str]) {
    eventually(&format!("the problems {expected:?}"), || async {
        let status = admin.status().await.map_err(|error| error.to_string())?;
        let subjects = status.causes.iter().map(|problem| problem.subject.as_str());
        let is_expected = subjects.filter(|subject| *subject != "stores").eq(expected.iter().copied());
        if is_expected { Ok(()) } else { Err(format!("{:?}", status.causes)) }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stopped_role_is_missed_after_a_restart_of_control_until_it_is_retired() {
    let dir = tempfile::tempdir().expect("a directory");
    let [at_meta, at_control, at_router, at_access] =
        [(); 4].map(|()| unused_address().expect("a free port").to_string());
    let (client_token, admin_token) = (dir.path().join("token"), dir.path().join("admin-token"));
    std::fs::write(&client_token, "the-token-of-clients").expect("written");
    std::fs::write(&admin_token, "the-token-of-administrators").expect("written");
    macro_rules! config {
        ($role:ident, $listen:ident, $($field:ident: $value:expr),*) => {
            $role::Config {
                listen: $listen.clone(),
                token_file: Some(client_token.clone()),
                admin_token_file: Some(admin_token.clone()),
                $($field: $value,)*
                ..Default::default()
            }
        };
    }
    let members = vec![at_meta.clone()];
    let meta =
        meta::start(config!(meta, at_meta, dir: dir.path().join("meta")), shutdown()).await.expect("started");
    let control_config = config!(control, at_control, meta: members.clone(), tuning: tuning());
    let first_control = control::start(control_config.clone(), shutdown()).await.expect("started");
    let access_config = config!(access, at_access, meta: members.clone(), routers: vec![at_router.clone()]);
    let _access = access::start(access_config, shutdown()).await.expect("started");
    let admin = Admin::new(&Options::new([&at_access]).token(Some("the-token-of-administrators".into())))
        .expect("valid");
    // No router has ever reported, so only the probe can know that clients fail.
    expect_subjects(&admin, &["role router"]).await;
    let _router = routing::start(config!(routing, at_router, meta: members.clone()), shutdown())
        .await
        .expect("started");
    expect_subjects(&admin, &[]).await;

    let as_client = report::credentials(Some(&client_token), None, None).expect("readable");
    let proxy_end = shutdown();
    let concerns = Concerns::default();
    Process { role: "proxy", concerns: concerns.clone(), ..Process::default() }.start_reporting(
        vec![at_access.clone()],
        as_client.clone(),
        &proxy_end,
    );
    eventually("the event of the new role", || async {
        let events = admin.get("events", "", "").await.map_err(|error| error.to_string())?;
        if events.iter().any(|event| event.contains("role proxy is running")) {
            Ok(())
        } else {
            Err(events.join("\n"))
        }
    })
    .await;
    let raised = concerns.raise(Concern::problem("expired certificate", "renew it"));
    expect_subjects(&admin, &["expired certificate (proxy)"]).await;
    drop(raised);
    expect_subjects(&admin, &[]).await;
    let as_router = v1::ProcessReport { role: "router".into(), ..Default::default() };
    let with_client_token = undb_runtime::rpc::auth_channel(&at_access, as_client).expect("an address");
    let refused = HealthClient::new(with_client_token).report(as_router).await.expect_err("only proxies may");
    assert_eq!(refused.code(), tonic::Code::PermissionDenied);
    let as_proxy = v1::ProcessReport { role: "proxy".into(), ..Default::default() };
    let refused = HealthClient::new(channel(&at_control)).report(as_proxy).await.expect_err("no token");
    assert_eq!(refused.code(), tonic::Code::Unauthenticated);

    let report =
        json!({"kind": "PlatformReport", "metadata": {"name": "kubernetes"}, "warnings": ["a claim"]});
    admin.apply(report.to_string(), false).await.expect("accepted");
    assert_eq!(admin.status().await.expect("a verdict").warnings, ["a claim"]);

    let spec = json!({"freshForSeconds": 60, "succeededAtMs": 1});
    let stale = json!({"kind": "BackupReport", "metadata": {"name": "nightly"}, "spec": spec});
    admin.apply(stale.to_string(), false).await.expect("recorded");
    proxy_end.begin();
    first_control.stop().await.expect("an orderly end");
    // Its lease outlasts the test, so that only the loss of metadata can explain the refusal at the end.
    let control_config =
        control::Config { tuning: control::Tuning { lease_ttl_ms: 600_000, ..tuning() }, ..control_config };
    let _control = control::start(control_config, shutdown()).await.expect("started");
    expect_subjects(&admin, &["role proxy", "backup nightly"]).await;
    admin.delete("roles", "proxy", false).await.expect("retired");
    admin.delete("backupreports", "nightly", false).await.expect("retired");
    expect_subjects(&admin, &[]).await;
    let audit = admin.read_audit(v1::ReadAuditRequest::default()).await.expect("the audit log");
    assert!(audit.iter().any(|entry| entry.what == "delete role proxy"), "{audit:?}");
    assert!(audit.iter().all(|entry| entry.event.is_none()), "{audit:?}");

    meta.stop().await.expect("an orderly end");
    let credentials = report::credentials(None, Some(&admin_token), None).expect("readable");
    let control =
        AdminClient::new(undb_runtime::rpc::auth_channel(&at_control, credentials).expect("an address"));
    eventually("a refusal to list what may be lost", || async {
        let request = v1::GetObjectsRequest { kind: "tables".into(), ..Default::default() };
        let answer = control.clone().get(request).await.map_err(|status| status.to_string())?.into_inner();
        answer.error.map(drop).ok_or_else(|| "the tables are listed".to_owned())
    })
    .await;
}
