//! `undb rollout plan`: the waves in which the stores of a StoreCluster would restart, and how long that takes.

use crate::bytes_text::counted;
use crate::connect::Connect;
use crate::exit::{Exit, Failure, Outcome};
use crate::output;
use undb_proto::v1;
use undb_spec::MaxUnavailable;

const EXAMPLES: &str = "\
Examples:
  undb rollout plan                            plan for the StoreCluster `default`
  undb rollout plan fast --max-unavailable 25% --minutes 5

The plan changes nothing, and assumes that every shard is healthy.
Exit code 7: at least one store could never be restarted safely.";

/// Ids that a line shows.
const NAMED_MAX: usize = 8;

/// Show the waves and the estimated duration of a rolling update
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    /// The word `plan`
    #[arg(value_parser = ["plan"], hide_possible_values = true)]
    what: String,
    /// StoreCluster name
    #[arg(default_value = "default")]
    store_cluster: String,
    /// Maximum stores per wave, as a number or a percentage (updateStrategy.maxUnavailable)
    #[arg(long, default_value_t, value_name = "N|N%")]
    max_unavailable: MaxUnavailable,
    /// Minutes that one store needs to transfer its leaders, restart and catch up
    #[arg(long, default_value_t = 3)]
    minutes: u32,
    #[command(flatten)]
    connect: Connect,
}

/// Prints the waves.
pub async fn run(args: Args) -> Outcome {
    let (wave_stores_max, wave_percent_max) = match args.max_unavailable {
        MaxUnavailable::Stores(count) => (count, 0),
        MaxUnavailable::Percent(percent) => (0, percent),
    };
    let request = v1::PlanRolloutRequest {
        store_cluster: args.store_cluster.clone(),
        wave_stores_max,
        wave_percent_max,
        one_first: true,
        ..Default::default()
    };
    let plan = args.connect.admin()?.plan_rollout(request).await?;
    if plan.waves.is_empty() && plan.stuck.is_empty() {
        let name = args.store_cluster;
        let message = format!(
            "storecluster {name} has no stores of its own; `undb get stores -o wide` shows each \
             store's StoreCluster"
        );
        return Err(Failure::new(Exit::NotFound, message));
    }
    output::line(text(&plan, args.minutes))?;
    let stuck = plan.stuck.iter().filter_map(|stuck| {
        let shard = stuck.shard.as_ref()?;
        Some(format!(
            "\n  store {}: shard {} of table {}: {}",
            stuck.store_id, shard.shard_id, shard.table, shard.message
        ))
    });
    match stuck.collect::<String>() {
        lines if lines.is_empty() => Ok(Exit::Ok),
        lines => Err(Failure::new(
            Exit::Condition,
            format!(
                "the rolling update would never finish, because these stores cannot be restarted:{lines}"
            ),
        )),
    }
}

fn text(plan: &v1::PlanRolloutResponse, minutes: u32) -> String {
    let after = |waves: usize| duration(waves as u64 * u64::from(minutes));
    let mut rows = vec![["WAVE", "BEGINS", "GROUP", "SHARDS", "STORES", "IDS"].map(String::from).to_vec()];
    for (before, wave) in plan.waves.iter().enumerate() {
        let group = match &wave.groups[..] {
            [only] => only.clone(),
            several => format!("{} groups", several.len()),
        };
        let mut ids: Vec<String> = wave.stores.iter().take(NAMED_MAX).map(u64::to_string).collect();
        ids.extend((wave.stores.len() > NAMED_MAX).then(|| "...".into()));
        let (shards, stores) = (wave.shards.to_string(), wave.stores.len().to_string());
        rows.push(vec![(before + 1).to_string(), after(before), group, shards, stores, ids.join(" ")]);
    }
    let stores: usize = plan.waves.iter().map(|wave| wave.stores.len()).sum();
    format!(
        "{}\n{} in {} of at most {}: about {}; one by one {}",
        output::aligned(&rows).trim_end(),
        counted(stores, "store"),
        counted(plan.waves.len(), "wave"),
        plan.wave_stores_max,
        after(plan.waves.len()),
        after(stores)
    )
}

fn duration(minutes: u64) -> String {
    match minutes / 60 {
        0 => format!("{minutes} min"),
        hours => format!("{hours} h {} min", minutes % 60),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_wave_is_a_line_and_the_last_says_the_time() {
        let wave = |stores: std::ops::Range<u64>| v1::Wave {
            stores: stores.collect(),
            groups: vec!["a".into()],
            shards: 7,
        };
        let plan = v1::PlanRolloutResponse {
            waves: vec![wave(1..2), wave(2..32)],
            wave_stores_max: 30,
            ..Default::default()
        };
        let text = text(&plan, 3);
        let lines: Vec<String> =
            text.lines().map(|l| l.split_whitespace().collect::<Vec<_>>().join(" ")).collect();
        assert_eq!(lines[2], "2 3 min a 7 30 2 3 4 5 6 7 8 9 ...");
        assert_eq!(lines[3], "31 stores in 2 waves of at most 30: about 6 min; one by one 1 h 33 min");
    }
}
