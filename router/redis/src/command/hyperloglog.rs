//! PFADD, PFCOUNT and PFMERGE. A HyperLogLog is an ordinary string in Redis's format, so GET and SET can move it.

mod sketch;

use super::number::rewrite;
use super::{Command, Context, Outcome};
use crate::Failure;
use crate::resp::Reply;
use bytes::Bytes;
use sketch::Sketch;

/// The commands of this module.
pub fn commands() -> Vec<Command> {
    super::table::command_list! {
        "pfadd" -2 (1,1,1) Updates pfadd; "pfcount" -2 (1,-1,1) Snapshot pfcount;
        "pfmerge" -2 (1,-1,1) Atomic pfmerge;
    }
}

/// PFADD key [element ...]
async fn pfadd(cx: Context, args: Vec<Bytes>) -> Outcome {
    let key = &args[1];
    cx.update(key, |item| {
        let old = item.text()?;
        let mut sketch =
            old.as_ref().map_or_else(|| Ok(Sketch::empty()), |old| Sketch::decode(&old.value))?;
        let mut is_changed = old.is_none();
        for element in &args[2..] {
            is_changed |= sketch.add(element);
        }
        Ok((is_changed.then(|| rewrite(key, old.as_ref(), sketch.encode())), Reply::flag(is_changed)))
    })
    .await
}

/// PFCOUNT key [key ...]. Unlike Redis, it does not cache its result in the string, so it is never a write.
async fn pfcount(cx: Context, args: Vec<Bytes>) -> Outcome {
    Ok(Reply::Int(union(&cx, &args[1..]).await?.estimate()))
}

/// PFMERGE destination [key ...]
async fn pfmerge(cx: Context, args: Vec<Bytes>) -> Outcome {
    let (key, merged) = (&args[1], Bytes::from(union(&cx, &args[1..]).await?.encode()));
    cx.update(key, |item| Ok((Some(rewrite(key, item.text()?.as_ref(), merged.clone())), Reply::OK))).await
}

async fn union(cx: &Context, keys: &[Bytes]) -> Result<Sketch, Failure> {
    let mut union = Sketch::empty();
    for record in cx.texts(keys).await?.into_iter().flatten() {
        union.merge(&Sketch::decode(&record.value)?);
    }
    Ok(union)
}
