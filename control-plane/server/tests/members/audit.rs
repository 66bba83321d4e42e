//! The audit log of a cluster that has never had a tenant.

use super::*;
use prost::Message;
use tonic::metadata::MetadataValue;

/// Waits for an entry whose `what` begins so.
async fn audited(control: &Running, what: &str) -> v1::AuditEntry {
    eventually(what, || async {
        let request = v1::ReadAuditRequest { limit: u32::MAX, ..Default::default() };
        let answer = AdminClient::new(channel(control.address)).read_audit(request).await;
        let all = answer.map_err(|e| e.to_string())?.into_inner().entries;
        all.iter().find(|entry| entry.what.starts_with(what)).cloned().ok_or_else(|| format!("{all:?}"))
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_first_act_is_written_down_and_no_header_keeps_one_out() {
    let (dir, addresses) = (tempfile::tempdir().expect("a directory"), unused_addresses(1));
    let _member = member(dir.path(), &addresses, 1).await;
    let control = control_process(&addresses).await;
    apply_table(control.address, "first").await;
    assert_eq!(audited(&control, "apply table first").await.who, "(administrator)");

    let object = json!({"apiVersion": "undb.io/v1alpha1", "kind": "Table", "metadata": {"name": "hidden"}, "spec": {}});
    let forged = v1::AuditEntry {
        who: "ann".into(),
        from: "x".repeat(300),
        what: "nothing".into(),
        ..Default::default()
    };
    eventually("the table applied", || async {
        let mut request =
            tonic::Request::new(v1::ApplyRequest { object_json: object.to_string(), ..Default::default() });
        request.metadata_mut().insert("undb-passed-on", MetadataValue::from_static("yes"));
        request
            .metadata_mut()
            .insert_bin("undb-asked-by-bin", MetadataValue::from_bytes(&forged.encode_to_vec()));
        let answer =
            AdminClient::new(channel(control.address)).apply(request).await.map_err(|e| e.to_string())?;
        answer.into_inner().error.map_or(Ok(()), |e| Err(e.message))
    })
    .await;
    let entry = audited(&control, "apply table hidden").await;
    assert!(entry.who == "ann" && entry.from.ends_with(" by 127.0.0.1"), "{entry:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_recovery_that_a_follower_refuses_is_written_down() {
    let (dir, addresses) = (tempfile::tempdir().expect("a directory"), unused_addresses(3));
    let _members = futures::future::join_all((1..=3).map(|id| member(dir.path(), &addresses, id))).await;
    let control = control_process(&addresses).await;
    let follower = &addresses[leader(&addresses, 0).await as usize % 3];
    let request =
        v1::RecoverMetaRequest { confirmed: true, accept_data_loss: "orders".into(), ..Default::default() };
    MetaClient::new(channel(follower)).recover(request).await.expect("an answer");
    let entry = audited(&control, "give up the lost keys of table orders").await;
    assert!(entry.is_refusal && entry.place == "meta", "{entry:?}");
}
