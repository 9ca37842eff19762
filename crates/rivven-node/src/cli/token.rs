//! `rivven-node token`: named tokens for the HTTP API of all nodes.

use std::{
    io::Write as _,
    path::{Path, PathBuf},
    time::Duration,
};

use clap::{Args, Subcommand};
use rivven_admin::internal::{CreateTokenBody, CreatedTokenBody, Json, TokenBody, ops};
use rivven_transport::identity::{AccessRole, Label, date_text};
use rivven_types::codes;
use serde::Serialize;

use super::{
    args::{AskArgs, ChangeArgs, duration},
    cert::holder::{key_prefix, label},
    failure::{Failure, not_written},
    output::{Output, printable, remark, table},
    paths::{directory, is_standard},
};

#[derive(Debug, Subcommand)]
pub(crate) enum TokenCommand {
    /// Create a token, and print it once. The cluster keeps only a hash of it.
    Create(CreateArgs),
    /// List tokens with their roles, expiry and last use.
    List(AskArgs),
    /// Revoke a token: every node refuses it at once.
    Revoke {
        /// Name of the token.
        #[arg(value_parser = label)]
        name: Label,
        #[command(flatten)]
        ask: ChangeArgs,
    },
}

#[derive(Clone, Debug, Args)]
pub(crate) struct CreateArgs {
    /// Name of the token: 1 to 64 characters from a-z, 0-9, `.`, `_` and `-`.
    #[arg(value_parser = label)]
    name: Label,
    /// Role of the holder: client, viewer, manager or admin.
    ///
    /// A client may use keys. A viewer may see the cluster's status and settings, but by default no keys. A manager may
    /// do what a viewer may, and also change members, nodes, topics and settings. An admin may do everything.
    #[arg(long, value_name = "ROLE")]
    role: AccessRole,
    /// Time until the token expires: 1m to 3650d.
    #[arg(long, value_name = "TIME", default_value = "90d", value_parser = duration)]
    expires: Duration,
    /// Let the holder read keys with this prefix, or all keys with `*`. Can be repeated.
    ///
    /// With --read or --write, the holder may use only the keys that these options name. Without them, the role client
    /// may use all keys, and the roles viewer and manager may use none.
    #[arg(long, value_name = "PREFIX", value_parser = key_prefix)]
    read: Vec<String>,
    /// Let the holder read and change keys with this prefix, or all keys with `*`. Can be repeated.
    ///
    /// End the prefix with its separator, as in `jobs/`, because `jobs` also covers `jobs-archive/1`. To grant one
    /// lock, write `rivven/locks/NAME@`.
    #[arg(long, value_name = "PREFIX", value_parser = key_prefix)]
    write: Vec<String>,
    /// Write the token to this new file instead of standard output. Only you can read the file.
    #[arg(long, value_name = "FILE")]
    out: Option<PathBuf>,
    #[command(flatten)]
    ask: ChangeArgs,
}

pub(crate) fn run(command: TokenCommand, out: &mut Output) -> Result<(), Failure> {
    match command {
        TokenCommand::Create(args) => create(args, out),
        TokenCommand::List(ask) => list(&ask, out),
        TokenCommand::Revoke { name, ask } => {
            ask.ask(async |client| {
                client
                    .send(ops::RevokeToken {
                        name: name.as_str().to_owned(),
                    })
                    .await
            })?;
            out.fields(serde_json::json!({ "name": name.as_str() }));
            out.line(format_args!("the token {name} is revoked"));
            Ok(())
        }
    }
}

fn create(args: CreateArgs, out: &mut Output) -> Result<(), Failure> {
    let body = CreateTokenBody {
        name: args.name.to_string(),
        role: args.role.to_string(),
        life_s: Some(args.expires.as_secs()),
        read: args.read,
        write: args.write,
    };
    // Created first, because a token that cannot be written would be lost.
    let file = args.out.as_deref().filter(|path| !is_standard(path));
    let file = file.map(NewFile::create).transpose()?;
    let made = args.ask.ask(async |client| {
        client
            .send(ops::CreateToken {
                body: Json::new(&body),
            })
            .await
    })?;
    let until = date_text(made.expires_s);
    let Some(file) = file else {
        out.done(&made, &made.token);
        remark(&format!(
            "token {} is valid until {until} and is not shown again; keep it like a password",
            made.name
        ));
        return Ok(());
    };
    let written = Written {
        name: &made.name,
        expires_s: made.expires_s,
        file: file.path,
    };
    file.write(&made)?;
    out.done(
        &written,
        format_args!(
            "token {} is in {} and valid until {until}",
            made.name,
            written.file.display()
        ),
    );
    Ok(())
}

/// Result of `token create --out` as JSON.
#[derive(Serialize)]
struct Written<'a> {
    name: &'a str,
    expires_s: u64,
    file: &'a Path,
}

/// New file that only its owner can read. Deleted unless it is written.
struct NewFile<'a> {
    path: &'a Path,
    file: tempfile::NamedTempFile,
}

impl<'a> NewFile<'a> {
    fn create(path: &'a Path) -> Result<Self, Failure> {
        if path.exists() {
            let cause = format!("{} exists", path.display());
            return Err(Failure::new(codes::FILE_EXISTS, cause).with_remedy("choose another name"));
        }
        let mut new = tempfile::Builder::new();
        new.prefix(path.file_name().unwrap_or_default()).rand_bytes(0);
        let file = new.tempfile_in(directory(path));
        let file = file.map_err(|error| not_written(path, &error))?;
        Ok(Self { path, file })
    }

    fn write(mut self, made: &CreatedTokenBody) -> Result<(), Failure> {
        let written = writeln!(self.file, "{}", made.token).and_then(|()| self.file.as_file().sync_all());
        let kept = written.and_then(|()| self.file.keep().map_err(|error| error.error));
        kept.map(drop).map_err(|error| not_written(self.path, &error))
    }
}

fn list(ask: &AskArgs, out: &mut Output) -> Result<(), Failure> {
    let body = ask.ask(async |client| client.send(ops::Tokens::default()).await)?;
    if out.json(&body) {
        return Ok(());
    }
    let mut tokens = table(["TOKEN", "ROLE", "KEYS", "CREATED", "EXPIRES", "LAST USED"]);
    for token in body.tokens {
        let expires = date_text(token.expires_s);
        tokens.add_row([
            token.name.clone(),
            token.role.clone(),
            keys(&token),
            date_text(token.created_s),
            if token.state == "valid" {
                expires
            } else {
                token.state.clone()
            },
            // Only the day is known.
            token.last_used_s.map_or("never".to_owned(), |day| {
                date_text(day).chars().take(10).collect()
            }),
        ]);
    }
    out.table(tokens);
    Ok(())
}

/// Keys that the holder may use, such as `read a/, write b/`.
fn keys(token: &TokenBody) -> String {
    let prefix = |prefix: &String| match prefix.as_str() {
        "" => "*".to_owned(),
        prefix => printable(prefix).to_string(),
    };
    let read = token.read.iter().map(|keys| format!("read {}", prefix(keys)));
    let write = token.write.iter().map(|keys| format!("write {}", prefix(keys)));
    let granted: Vec<_> = read.chain(write).collect();
    match (granted.is_empty(), token.role.as_str()) {
        (true, "client" | "admin") => "all".to_owned(),
        (true, _) => "none".to_owned(),
        (false, _) => granted.join(", "),
    }
}
