//! `rivven-node cert rotate-ca`: replaces the certificate authority of a running cluster, one step per run.
//!
//! The stage is that of the files beside `ca.key`, see [`Rotation`]. Which holders still need something is asked from
//! the cluster in every run, so an interrupted run leaves nothing to clean up.

mod origin;
mod plan;
mod survey;
mod waiting;

use std::{collections::BTreeMap, path::PathBuf};

use clap::Args;
use rivven_admin::internal::{Json, MemberAuthoritiesBody, ops};
use rivven_cluster::access::TrustChange;
use rivven_transport::identity::{IdentityError, Rotation, RotationStage};
use rivven_types::codes;

use self::{
    plan::show,
    survey::{Survey, trusted},
    waiting::{Waiting, by_hand, waiting},
};
use crate::{
    cli::{
        args::ChangeArgs,
        data_dir::owner,
        failure::Failure,
        output::{Output, joined},
        runtime::block_on,
    },
    client::{AdminClient, ClientError},
};

#[derive(Clone, Debug, Args)]
pub(crate) struct RotateArgs {
    /// Directory of the authority, with ca.pem and ca.key: /etc/rivven/ca after `init`, or that of `cert init`.
    ///
    /// Use the same copy of this directory for all steps, because it holds the key of the new authority.
    #[arg(long, value_name = "DIR")]
    ca: PathBuf,
    /// Show the steps, and which nodes, clients and operators still need new files. Changes nothing.
    #[arg(long, conflicts_with = "force")]
    plan: bool,
    /// Do the next step even if it disconnects the holders that --plan lists, or if the cluster does not answer.
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    ask: ChangeArgs,
}

pub(crate) fn run(args: &RotateArgs, out: &mut Output) -> Result<(), Failure> {
    let mut rotation = Rotation::open(&args.ca)?;
    block_on(async {
        let mut cluster = match Cluster::reach(args, &rotation).await {
            Ok(cluster) => cluster,
            Err(failure) if args.force => return without_cluster(&mut rotation, &failure, out),
            Err(failure) => return Err(failure),
        };
        let result = cluster.run(&mut rotation, args, out).await;
        cluster.client.close().await;
        result
    })
}

/// Does the next step in the files beside the authority's key only.
fn without_cluster(rotation: &mut Rotation, failure: &Failure, out: &mut Output) -> Result<(), Failure> {
    match rotation.stage() {
        RotationStage::Idle => rotation.begin()?,
        RotationStage::Begun if !rotation.is_announced() => rotation.begin()?,
        RotationStage::Begun => {
            rotation.begin()?;
            rotation.issue(|_| false)?;
            switch_key(rotation)?;
        }
        RotationStage::Issued | RotationStage::Finished => rotation.finish()?,
    }
    out.line(format_args!(
        "warning: the cluster was not asked: {failure}\nOnly the files in {} were changed. Copy them as the list says before \
         the next step. Or repeat this command without --force when the cluster answers: it then updates the members itself",
        rotation.dir().display()
    ));
    show(rotation, &by_hand(rotation), out);
    Ok(rotation.note_announced()?)
}

/// Running cluster, and its latest answers.
struct Cluster {
    client: AdminClient,
    survey: Survey,
}

impl Cluster {
    async fn reach(args: &RotateArgs, rotation: &Rotation) -> Result<Self, Failure> {
        let identity = args.ask.identity();
        let own = identity.as_ref().and_then(|identity| identity.record());
        let mut client = args.ask.client().await?;
        let error = match Survey::take(&mut client, own.clone()).await {
            Ok(survey) => return Ok(Self { client, survey }),
            Err(error) => error,
        };
        client.close().await;
        // The files of the operator may be further than a cluster that did not answer during an earlier step.
        let bridge = identity.map(|identity| rotation.bridge(&identity));
        let bridge = bridge.and_then(|bridge| bridge.ok().flatten());
        if let (Some(bridge), false) = (bridge, matches!(error, ClientError::Refused { .. }))
            && let Some(mut client) = args.ask.client_as(bridge)?
        {
            if let Ok(survey) = Survey::take(&mut client, own).await {
                return Ok(Self { client, survey });
            }
            client.close().await;
        }
        Err(error.into())
    }

    async fn run(
        &mut self,
        rotation: &mut Rotation,
        args: &RotateArgs,
        out: &mut Output,
    ) -> Result<(), Failure> {
        origin::check(rotation, &self.survey.members)?;
        if !args.plan {
            self.step(rotation, args.force, out).await?;
        }
        show(rotation, &self.waiting(rotation), out);
        if !args.plan {
            rotation.note_announced()?;
        }
        if self.survey.failed.is_empty() {
            return Ok(());
        }
        let members = joined(self.survey.failed.keys().map(|node| format!("node/{node}")), ", ");
        Err(incomplete(&members))
    }

    fn waiting(&self, rotation: &Rotation) -> Vec<Waiting> {
        waiting(rotation, &self.survey)
    }

    /// Does the next step, or what an earlier one left open.
    async fn step(&mut self, rotation: &mut Rotation, force: bool, out: &mut Output) -> Result<(), Failure> {
        match rotation.stage() {
            RotationStage::Begun if rotation.is_announced() => {
                self.replace_certificates(rotation, force, out).await
            }
            // A first step that was interrupted has not printed its list.
            RotationStage::Idle | RotationStage::Begun => {
                rotation.begin()?;
                self.update(rotation, false).await
            }
            RotationStage::Issued => self.finish(rotation, force, out).await,
            RotationStage::Finished => {
                // An earlier run finished the files while the cluster did not answer.
                if self.survey.is_behind(rotation) && rotation.reopen()? {
                    return self.finish(rotation, force, out).await;
                }
                self.update(rotation, true).await?;
                let waiting = self.waiting(rotation).into_iter();
                let waiting: Vec<_> = waiting.filter(|waiting| waiting.before <= 4).collect();
                if waiting.is_empty() {
                    return Ok(());
                }
                show(rotation, &waiting, out);
                Err(incomplete(&holders(&waiting)))
            }
        }
    }

    /// Second step.
    async fn replace_certificates(
        &mut self,
        rotation: &mut Rotation,
        force: bool,
        out: &mut Output,
    ) -> Result<(), Failure> {
        rotation.begin()?;
        self.update(rotation, false).await?;
        self.check(rotation, 2, force, out)?;
        rotation.issue(|record| self.survey.is_revoked(record))?;
        self.certify(rotation).await?;
        if !force {
            let members = self.waiting(rotation).into_iter();
            let members: Vec<_> = members.filter(|waiting| waiting.is_member).collect();
            refuse(rotation, &members, force, out)?;
        }
        switch_key(rotation)?;
        // Issuers on this machine use the new key at once.
        self.update(rotation, false).await
    }

    /// Third step.
    async fn finish(
        &mut self,
        rotation: &mut Rotation,
        force: bool,
        out: &mut Output,
    ) -> Result<(), Failure> {
        rotation.begin()?;
        rotation.issue(|record| self.survey.is_revoked(record))?;
        self.update(rotation, false).await?;
        self.certify(rotation).await?;
        self.check(rotation, 3, force, out)?;
        self.update(rotation, true).await?;
        rotation.finish()?;
        Ok(())
    }

    /// Sends the authorities to trust to all members that need them.
    async fn update(&mut self, rotation: &Rotation, only_new: bool) -> Result<(), Failure> {
        let change = |member: &MemberAuthoritiesBody| {
            let trust = rotation.trust_for(&trusted(member), only_new)?;
            Ok(trust.map(|trust| TrustChange {
                trust: Some(trust),
                certificate: None,
            }))
        };
        self.change_members(change).await
    }

    /// Sends certificates of the new authority to all members that have none.
    async fn certify(&mut self, rotation: &Rotation) -> Result<(), Failure> {
        let change = |member: &MemberAuthoritiesBody| {
            let certificate = rotation.certificate_for(&member.certificate)?;
            Ok(certificate.map(|certificate| TrustChange {
                trust: None,
                certificate: Some(certificate),
            }))
        };
        self.change_members(change).await
    }

    /// Sends a change to each member that can replace its files, and asks all of them again.
    async fn change_members(
        &mut self,
        change: impl Fn(&MemberAuthoritiesBody) -> Result<Option<TrustChange>, IdentityError>,
    ) -> Result<(), Failure> {
        let mut failed = BTreeMap::new();
        for member in self.survey.members.iter().filter(|member| member.is_writable) {
            let change = match change(member) {
                Ok(Some(change)) => change,
                Ok(None) => continue,
                Err(error) => {
                    failed.insert(member.node, error.to_string());
                    continue;
                }
            };
            if let Err(error) = self
                .client
                .send(ops::ChangeTrust {
                    id: member.node,
                    body: Json::new(&change),
                })
                .await
            {
                failed.insert(member.node, error.to_string());
            }
        }
        self.survey = Survey {
            failed,
            ..Survey::take(&mut self.client, self.survey.own.take()).await?
        };
        Ok(())
    }

    /// Refuses step `step` while a holder would lose its connections.
    fn check(&self, rotation: &Rotation, step: u8, force: bool, out: &mut Output) -> Result<(), Failure> {
        let waiting = self.waiting(rotation).into_iter();
        let waiting: Vec<_> = waiting.filter(|waiting| waiting.before <= step).collect();
        refuse(rotation, &waiting, force, out)
    }
}

/// Puts the new key in place. An issuer on this machine must be able to read it, even if root has created it.
fn switch_key(rotation: &mut Rotation) -> Result<(), Failure> {
    owner::give_content(rotation.dir())?;
    Ok(rotation.switch_key()?)
}

fn holders(waiting: &[Waiting]) -> String {
    joined(waiting.iter().map(|waiting| &waiting.holder), ", ")
}

fn refuse(rotation: &Rotation, waiting: &[Waiting], force: bool, out: &mut Output) -> Result<(), Failure> {
    if waiting.is_empty() {
        return Ok(());
    }
    let holders = holders(waiting);
    if force {
        out.line(format_args!(
            "warning: these may lose their connections: {holders}"
        ));
        return Ok(());
    }
    show(rotation, waiting, out);
    let cause = format!("the next step would cut off {holders}");
    let remedy = "do what the list says, or revoke the certificates of clients that are gone, then run this command \
                  again; --force goes on at once";
    Err(Failure::new(codes::AUTHORITY_IN_USE, cause).with_remedy(remedy))
}

fn incomplete(holders: &str) -> Failure {
    let cause = format!("this step is not complete for {holders}");
    let remedy = "do what the list says, then run this command again";
    Failure::new(codes::AUTHORITY_INCOMPLETE, cause).with_remedy(remedy)
}
