//! EXEC for commands of several tables, which SELECT has chosen inside MULTI.
//!
//! Each table has its own staged transaction, and their batches are written by one commit (`staged/joint.rs`).

use super::{Contender, Context, Exec, Outcome, absences};
use crate::Failure;
use crate::resp::Reply;
use crate::staged::{Committed, JointCommit, PageSource, Staged};
use futures::future::join_all;
use std::sync::Arc;

/// Runs the commands of each table at one moment. `order` has the position of each command's table, in the order of the replies.
pub async fn exec_across_tables(tables: Vec<(Context, Exec)>, order: Vec<usize>) -> Outcome {
    let tables: Vec<_> = tables.into_iter().map(|(cx, exec)| (cx.at_primary_if(true), exec)).collect();
    let used =
        tables.iter().filter(|(_, exec)| exec.is_watching() || exec.commands().next().is_some()).count();
    let buses: Vec<_> = tables.iter().map(|(cx, _)| cx.bus.clone()).collect();
    let replies = if used > 1 {
        run_jointly(tables).await?
    } else {
        join_all(tables.into_iter().map(|(cx, exec)| exec.run(cx)))
            .await
            .into_iter()
            .collect::<Result<_, _>>()?
    };
    join_all(buses.iter().map(|bus| bus.finish_handovers())).await;
    let mut of_tables = Vec::with_capacity(replies.len());
    for reply in replies {
        let Reply::Array(replies) = reply else { return Ok(reply) };
        of_tables.push(replies.into_iter());
    }
    Ok(Reply::Array(order.into_iter().filter_map(|table| of_tables[table].next()).collect()))
}

async fn run_jointly(mut tables: Vec<(Context, Exec)>) -> Result<Vec<Reply>, Failure> {
    for (cx, exec) in &mut tables {
        if !absences::resolve(cx, Arc::make_mut(&mut exec.watched)).await? {
            return Ok(vec![Reply::NullArray]);
        }
    }
    // Turns are taken in the order of the tables, so that two transactions cannot wait for each other.
    let mut by_name: Vec<usize> = (0..tables.len()).collect();
    by_name.sort_by_key(|index| tables[*index].0.bus.table());
    let mut contenders: Vec<Contender> = tables.iter().map(|_| Contender::writer()).collect();
    loop {
        let joint = JointCommit::shares(tables.len());
        let attempts =
            tables.iter().zip(&contenders).zip(joint).map(|(((cx, exec), contender), share)| async move {
                let cx = contender.context(cx);
                let staged = Staged::new(cx.keys.clone(), cx.own_ms, exec.watched.clone());
                let staged = Arc::new(staged.reading_pages(PageSource::new(&cx)).committing_with(share));
                let outcome = attempt(&cx, exec, &staged).await;
                staged.leave_joint_commit();
                (outcome, staged.hash_keys())
            });
        let (outcomes, keys): (Vec<_>, Vec<_>) = join_all(attempts).await.into_iter().unzip();
        let (ends, replies): (Vec<Committed>, Vec<Reply>) = outcomes.into_iter().collect::<Result<_, _>>()?;
        if ends.contains(&Committed::Lost) {
            return Ok(vec![Reply::NullArray]);
        } else if !ends.contains(&Committed::Again) {
            return Ok(replies);
        }
        contenders.iter_mut().for_each(Contender::release_turn);
        for index in &by_name {
            contenders[*index].lost(&tables[*index].0, &keys[*index]).await?;
        }
    }
}

async fn attempt(cx: &Context, exec: &Exec, staged: &Arc<Staged>) -> Result<(Committed, Reply), Failure> {
    staged.prefetch(&exec.keys_to_read(), false).await;
    let outcome = exec.clone().stage(cx.inside(staged)).await;
    if staged.is_torn() {
        return Ok((Committed::Again, Reply::Null));
    }
    let reply = outcome?;
    let (committed, handover) = cx.commit(staged).await?;
    handover.into_iter().for_each(|handover| cx.bus.add_handover(handover));
    Ok((committed, reply))
}
