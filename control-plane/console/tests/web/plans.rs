//! A plan is approved with the viewer's own token, and only from the viewer's own page.

use super::browser::{Console, HOST, ORIGIN};
use super::cluster::{ADMIN, Cluster, Control, table, user_token};

#[tokio::test(start_paused = true)]
async fn only_an_administrators_own_form_approves_a_plan() {
    let console = Console::new(Cluster::new(vec![table(1, "ann-orders", 1)], 3), true).await;
    let (admin, user) = (console.log_in(ADMIN).await, console.log_in(&user_token("ann")).await);
    let form_of = async |cookie: &str| {
        let page = console.get("/tables", cookie).await.body;
        let token = page.split("name=\"form_token\" value=\"").nth(1).and_then(|rest| rest.split('"').next());
        format!("decision=approve&form_token={}", token.expect("a form token"))
    };
    let post = async |path: &str, cookie: &str, origin, form: &str| {
        console.send(path, &[HOST, origin, ("cookie", cookie)], Some(form)).await
    };
    let (own, others) = (form_of(&admin).await, form_of(&user).await);
    console.get("/", &admin).await.assert_has(200, &["awaits approval", "/plans/plan-1"]);
    console
        .get("/plans/plan-1", &admin)
        .await
        .assert_has(200, &["Step 1: move ann-orders", ">Approve</button>"]);

    post("/plans/plan-1", "", ORIGIN, &own).await.assert_has(401, &[]);
    post("/plans/plan-1", &user, ORIGIN, &others).await.assert_has(403, &["administrators"]);
    post("/plans/plan-1", &admin, ORIGIN, &others).await.assert_has(403, &["another session"]);
    post("/plans/plan-1", &admin, ORIGIN, "decision=approve").await.assert_has(403, &["another session"]);
    post("/plans/plan-1", &admin, ("origin", "http://other.example"), &own).await.assert_has(403, &[]);
    post("/plans/plan-1", &admin, ORIGIN, &own.replace("approve", "run"))
        .await
        .assert_has(400, &["decision"]);
    post("/plans/plan-2", &admin, ORIGIN, &own).await.assert_has(404, &[]);
    assert!(!console.cluster.lock().is_plan_approved);

    assert_eq!(post("/plans/plan-1", &admin, ORIGIN, &own).await.header("location"), "/plans/plan-1");
    let page = console.get("/plans/plan-1", &admin).await;
    page.assert_has(200, &["Approved", "Cancel plan"]);
    assert!(!page.body.contains(">Approve</button>"));

    console.cluster.lock().control = Control::Fails;
    post("/plans/plan-1", &admin, ORIGIN, &own).await.assert_has(503, &["control lease"]);
    console.get("/plans/plan-1", &admin).await.assert_has(200, &["Step 1: move", "ago"]);
}
