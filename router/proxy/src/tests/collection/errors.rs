//! Which error a malformed command gets, and when.

use crate::tests::Client;

#[tokio::test]
async fn a_wrong_subcommand_aborts_a_transaction() {
    let mut client = Client::new(None);
    for line in [
        "XGROUP CREATECONSUMER s g c extra",
        "XINFO NOTHING s",
        "SCRIPT LOAD",
        "PUBSUB NUMPAT x",
        "OBJECT ENCODING",
    ] {
        for line in ["MULTI", "SET k v"] {
            client.ask(line).await;
        }
        assert!(client.ask(line).await.starts_with("-ERR"), "{line}");
        assert!(client.ask("EXEC").await.starts_with("-EXECABORT"), "{line}");
    }
    assert_eq!(client.ask("EXISTS k").await, ":0");
}

#[tokio::test]
async fn a_read_of_streams_reports_the_error_of_the_first_faulty_key_or_id() {
    let mut client = Client::new(None);
    for line in ["SET {t}text v", "XADD {t}s 1-1 f v", "XGROUP CREATE {t}s g 0"] {
        client.ask(line).await;
    }
    for (line, error) in [
        ("XREAD STREAMS {t}text bad", "-WRONGTYPE"),
        ("XREAD BLOCK 0 STREAMS {t}s {t}text bad 0", "-ERR Invalid stream ID"),
        ("XREADGROUP GROUP other c STREAMS {t}s $", "-NOGROUP"),
        ("XREADGROUP GROUP g c STREAMS {t}s {t}s > $", "-ERR The $ ID"),
    ] {
        let reply = client.ask(line).await;
        assert!(reply.starts_with(error), "{line}: {reply}");
    }
    assert_eq!(client.ask("XPENDING {t}s g").await, "*4 :0 $-1 $-1 *-1");
}
