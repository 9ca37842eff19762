//! Shows the contents of one backup of keys.

use std::{collections::BTreeMap, path::Path};

use rivven_cluster::{
    identity::date_text,
    offline::{BackupReport, Refounding},
};
use serde::Serialize;

use super::target::{EARLIER_AUTHORITY, origin_warning};
use crate::cli::{
    data_dir::members::{MemberBody, describe_member, member_bodies},
    output::{Output, shown},
};

/// Contents of a backup, for `-o json`.
#[derive(Serialize)]
struct BackupBody<'a> {
    file: String,
    bytes: u64,
    crc32c: String,
    cluster_id: String,
    last_index: u64,
    last_term: u64,
    members: Vec<MemberBody<'a>>,
    levels: &'a BTreeMap<String, u32>,
    sessions: usize,
    /// Size in bytes of each state of `rivven-state`.
    states: &'a BTreeMap<String, u64>,
    /// Size in bytes of the parts of each further service; `null` if the backup lacks them.
    services: &'a BTreeMap<String, Option<u64>>,
    signature: Option<SignatureBody<'a>>,
}

#[derive(Serialize)]
struct SignatureBody<'a> {
    signer: &'a str,
    at_s: u64,
    is_trusted: bool,
    is_by_earlier_authority: bool,
}

pub(super) fn show(file: &Path, report: &BackupReport, out: &mut Output) {
    let body = BackupBody {
        file: file.display().to_string(),
        bytes: report.bytes,
        crc32c: format!("{:08x}", report.crc32c),
        cluster_id: report.cluster.to_string(),
        last_index: report.last.index,
        last_term: report.last.term,
        members: member_bodies(&report.members),
        levels: &report.levels,
        sessions: report.sessions,
        states: &report.states,
        services: &report.services,
        signature: report.signature.as_ref().map(|signature| SignatureBody {
            signer: &signature.signer,
            at_s: signature.at_s,
            is_trusted: signature.is_trusted,
            is_by_earlier_authority: signature.is_by_earlier_authority,
        }),
    };
    if out.json(&body) {
        return;
    }
    out.line(format_args!("backup    {}", shown(file)));
    out.line(format_args!(
        "bytes     {}, CRC32C {:08x}, all checked",
        report.bytes, report.crc32c
    ));
    out.line(format_args!("cluster   {}", report.cluster));
    if let Some(signature) = &report.signature {
        let signer = &signature.signer;
        let date = date_text(signature.at_s);
        out.line(format_args!("signed    by {signer}, {date}"));
    }
    match origin_warning(report.signature.as_ref()) {
        Some(EARLIER_AUTHORITY) => out.line(format_args!("origin    proven, but {EARLIER_AUTHORITY}")),
        Some(warning) => out.line(format_args!("origin    unproven: {warning}")),
        None => out.line("origin    proven: the authority has certified the node that signed it"),
    }
    out.line(format_args!("last      {}", report.last));
    if let Some(digest) = report.digest {
        out.line(format_args!("digest    {digest}"));
    }
    for member in &report.members {
        out.line(format_args!("member    {}", describe_member(member)));
    }
    for (feature, level) in &report.levels {
        out.line(format_args!("level     {feature} {level}"));
    }
    for (name, bytes) in &report.states {
        out.line(format_args!("state     {name}, {bytes} bytes"));
    }
    for (name, bytes) in &report.services {
        match bytes {
            Some(bytes) => out.line(format_args!("service   {name}, {bytes} bytes")),
            None => out.line(format_args!("service   {name} is MISSING from this backup")),
        }
    }
    out.line(format_args!("sessions  {}", report.sessions));
    for done in &report.refoundings {
        let Refounding {
            cause, at_ms, node, ..
        } = done;
        let cause = cause.as_str();
        out.line(format_args!(
            "before    {cause} with node {node} at {at_ms} ms of 1970"
        ));
    }
}
