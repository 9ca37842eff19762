//! `rivven-node feature`: feature levels, which define what the cluster may write to its log.

use clap::Subcommand;
use rivven_admin::internal::{FeatureBody, FeaturesBody, ops};
use rivven_types::internal::ShellCommand;

use crate::cli::{
    args::{AskArgs, ChangeArgs},
    failure::Failure,
    output::{Output, joined, table},
};

#[derive(Debug, Subcommand)]
pub(crate) enum FeatureCommand {
    /// List finalised feature levels, and the highest level that every member supports.
    List {
        #[command(flatten)]
        ask: AskArgs,
    },
    /// Finalise a feature level that every member supports. Afterwards, no member can go back to a release that lacks
    /// this level.
    Finalize {
        /// Name of the feature, such as `rivven`.
        feature: String,
        /// Level to finalise.
        level: u32,
        #[command(flatten)]
        change: ChangeArgs,
    },
}

pub(crate) fn run(command: FeatureCommand, out: &mut Output) -> Result<(), Failure> {
    match command {
        FeatureCommand::List { ask } => show(&ask, out),
        FeatureCommand::Finalize {
            feature,
            level,
            change,
        } => {
            let done = change.ask(async |client| {
                client
                    .send(ops::FinalizeFeature {
                        name: feature.clone(),
                        level,
                    })
                    .await
            })?;
            let text = format!("level {} of feature {feature} is finalised", done.level);
            out.done(&done, text);
            Ok(())
        }
    }
}

fn show(ask: &AskArgs, out: &mut Output) -> Result<(), Failure> {
    let view = ask.ask(async |client| client.send(ops::Features).await)?;
    if out.json(&view) {
        return Ok(());
    }
    let mut table = table(["FEATURE", "FINALISED", "ALL SUPPORT", "HELD BACK BY"]);
    for feature in &view.features {
        table.add_row([
            feature.feature.clone(),
            feature.finalized.to_string(),
            feature.common.to_string(),
            lagging_members(feature),
        ]);
    }
    out.table(table);
    out.line("");
    out.line(next_step(&view));
    Ok(())
}

/// Ids of the members that support a lower level than others, separated by commas; `-` if there are none.
fn lagging_members(feature: &FeatureBody) -> String {
    let most = feature.members.iter().map(|member| member.level).max();
    let behind = feature.members.iter().filter(|member| Some(member.level) < most);
    match joined(behind.map(|member| member.node_id), ", ") {
        none if none.is_empty() => "-".to_owned(),
        behind => behind,
    }
}

fn next_step(view: &FeaturesBody) -> String {
    if !view.silent.is_empty() {
        return format!(
            "nodes {} do not report their supported levels; start or remove them before you finalise a level",
            joined(&view.silent, ", ")
        );
    }
    let possible = view
        .features
        .iter()
        .find(|feature| feature.common > feature.finalized);
    possible.map_or_else(
        || "nothing is left to finalise".to_owned(),
        |feature| {
            format!(
                "until a level is finalised the release before can come back; then: \
                 `{}`",
                ShellCommand::new("rivven-node feature finalize")
                    .operand(&feature.feature)
                    .operand(feature.common)
            )
        },
    )
}

#[cfg(test)]
mod tests {
    use rivven_admin::internal::MemberLevelBody;

    use super::*;

    fn view(finalized: u32, levels: [u32; 3], silent: &[u64]) -> FeaturesBody {
        let members = (1..)
            .zip(levels)
            .map(|(node_id, level)| MemberLevelBody { node_id, level });
        FeaturesBody {
            features: vec![FeatureBody {
                feature: "rivven".into(),
                finalized,
                common: levels.into_iter().min().unwrap(),
                members: members.collect(),
            }],
            silent: silent.to_vec(),
        }
    }

    #[test]
    fn the_list_says_who_holds_a_level_back_and_what_there_is_to_do() {
        let upgraded = view(1, [2, 2, 2], &[]);
        assert!(next_step(&upgraded).contains("feature finalize rivven 2"));
        assert_eq!(lagging_members(&upgraded.features[0]), "-");
        let half = view(1, [2, 1, 1], &[]);
        assert_eq!(next_step(&half), "nothing is left to finalise");
        assert_eq!(lagging_members(&half.features[0]), "2, 3");
        assert!(next_step(&view(1, [2, 2, 2], &[3])).starts_with("nodes 3 do not report"));
    }
}
