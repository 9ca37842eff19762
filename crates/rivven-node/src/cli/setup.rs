//! `rivven-node init` and `join`: set up this host's node, so that `run` needs no argument.

mod host;
pub(crate) mod init;
pub(crate) mod join;

use std::{
    io,
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr},
    path::Path,
};

use clap::Args;
use rivven_cluster::{
    ClusterConfig, PeerAddr, disk,
    identity::{HostName, MAX_HOSTS},
};
use rivven_types::codes;

use super::{
    args::setting::setting, data_dir::owner, failure::Failure, home::Home, output::remark, typed::trimmed,
};

/// User of the systemd unit.
const SERVICE_USER: &str = "rivven";

/// Arguments of both commands.
#[derive(Clone, Debug, Args)]
struct HostArgs {
    /// DNS name or IP address at which nodes and clients reach this host.
    ///
    /// It must be an address of this machine, unless you add `--set advertise_address=HOST:9093`, as behind NAT.
    ///
    /// The node's certificate names it. Repeat the option to add further names to the certificate, such as that of a
    /// load balancer.
    #[arg(long = "host", value_name = "HOST", required = true, value_parser = trimmed::<HostName>)]
    hosts: Vec<HostName>,
    /// Write a setting to the configuration file, as in `backup.dir=/mnt/backups`. Can be repeated.
    #[arg(long = "set", value_name = "KEY=VALUE", value_parser = setting)]
    settings: Vec<(String, Option<String>)>,
}

impl HostArgs {
    /// Completes `config` with the settings of a node for production on this host, and with those of `--set`.
    fn configure(&self, mut config: ClusterConfig, home: &Home) -> Result<ClusterConfig, Failure> {
        let Some(host) = self.hosts.first().filter(|_| self.hosts.len() <= MAX_HOSTS) else {
            let cause = format!("a certificate names at most {MAX_HOSTS} hosts");
            return Err(Failure::new(codes::WRONG_USAGE, cause).with_remedy("give --host less often"));
        };
        config.data_dir = Some(home.data_dir());
        config.tls_dir = Some(home.tls_dir());
        config.tcp_clients = Some(true);
        config.records.enabled = Some(true);
        let ip = listening_ip(host);
        config.bind_address.set_ip(ip);
        config.admin.address.set_ip(ip);
        config.admin.health_address.set_ip(ip);
        for (key, value) in &self.settings {
            let key = key.strip_prefix("cluster.").unwrap_or(key);
            let Some(value) = value.as_ref().filter(|_| key != "node_id") else {
                let cause = format!("--set {key} has no value, or names a setting that the command chooses");
                return Err(Failure::new(codes::WRONG_USAGE, cause).with_remedy("leave it out"));
            };
            config.set(&format!("cluster.{key}"), value, "--set")?;
        }
        if config.advertise_address.is_none() {
            config.advertise_address = Some(address(host, config.bind_address.port())?);
        }
        config.validate()?;
        Ok(config)
    }

    /// Refuses a first host that is not this machine. `--set advertise_address` vouches for the address.
    fn check_is_own(&self, config: &ClusterConfig) -> Result<(), Failure> {
        let address = config.advertise_address.as_ref().filter(|_| !self.sets_address());
        address.map_or(Ok(()), host::check_is_own)
    }

    /// Host that `config` advertises, if these arguments name another one.
    fn other_host(&self, config: &ClusterConfig) -> Option<HostName> {
        let configured = HostName::of(config.advertise_address.as_ref()?)?;
        (!self.sets_address() && self.hosts.first() != Some(&configured)).then_some(configured)
    }

    fn sets_address(&self) -> bool {
        let mut keys = self
            .settings
            .iter()
            .map(|(key, _)| key.strip_prefix("cluster.").unwrap_or(key));
        keys.any(|key| key == "advertise_address")
    }
}

/// Local address for all ports. A node whose host is loopback stays there.
fn listening_ip(host: &HostName) -> IpAddr {
    match host.ip() {
        Some(ip) if ip.is_loopback() => ip,
        Some(IpAddr::V6(_)) => Ipv6Addr::UNSPECIFIED.into(),
        None if host.to_string() == "localhost" => Ipv4Addr::LOCALHOST.into(),
        Some(IpAddr::V4(_)) | None => Ipv4Addr::UNSPECIFIED.into(),
    }
}

fn address(host: &HostName, port: u16) -> Result<PeerAddr, Failure> {
    if let Some(ip) = host.ip() {
        return Ok(SocketAddr::new(ip, port).into());
    }
    let address = format!("{host}:{port}").parse::<PeerAddr>();
    address.map_err(|error| Failure::new(codes::WRONG_USAGE, format!("--host {host}: {error}")))
}

/// Creates the directory of `home`.
fn create(home: &Home) -> Result<(), Failure> {
    if home.dir.is_dir() {
        return Ok(());
    }
    let created = disk::create_dir(&home.dir).and_then(|()| open_to_service(home, &home.dir, 0o755));
    created.map_err(|error| not_written(&home.dir, &error))
}

/// Writes the configuration file. It comes last, because it marks the host as set up.
fn write_config(home: &Home, config: &ClusterConfig) -> Result<(), Failure> {
    let file = home.config_file();
    let written = disk::replace(&file, config.to_short_yaml().as_bytes(), 0o644);
    let written = written.and_then(|()| open_to_service(home, &file, 0o644));
    written.map_err(|error| not_written(&file, &error))
}

/// Lets the user of the service read a file of root, whatever the umask is.
fn open_to_service(home: &Home, path: &Path, mode: u32) -> io::Result<()> {
    if !home.is_of_service {
        return Ok(());
    }
    cfg_select! {
        unix => std::fs::set_permissions(path, std::os::unix::fs::PermissionsExt::from_mode(mode)),
        _ => {
            let _ = (path, mode);
            Ok(())
        }
    }
}

/// Gives a directory with keys to the user of the service.
fn hand_over(home: &Home, dir: &Path) -> Result<(), Failure> {
    if home.is_of_service && !owner::give_to_user(dir, SERVICE_USER)? {
        remark(&format!(
            "there is no user {SERVICE_USER}; for the systemd unit, create it and run `chown -R {SERVICE_USER}: {}`",
            dir.display()
        ));
    }
    Ok(())
}

/// Instruction to start the node.
const fn how_to_start(home: &Home) -> &'static str {
    match home.is_of_service {
        true => "start its systemd unit, or `rivven-node run`",
        false => "start it with `rivven-node run`",
    }
}

fn already_set_up(found: &Path) -> Failure {
    let cause = format!("this host has a node already: {} exists", found.display());
    let remedy =
        "start that node with `rivven-node run`. To set up another, move its files away and keep them";
    Failure::new(codes::ALREADY_SET_UP, cause).with_remedy(remedy)
}

fn not_written(path: &Path, error: &io::Error) -> Failure {
    let cause = format!("cannot write {}: {error}", path.display());
    let remedy = "run the command as root, or name another directory with RIVVEN_HOME";
    Failure::new(codes::FILE_NOT_WRITTEN, cause).with_remedy(remedy)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn configure(host: &str, settings: &[&str]) -> Result<ClusterConfig, Failure> {
        let args = HostArgs {
            hosts: vec![host.parse().unwrap()],
            settings: settings.iter().map(|text| setting(text).unwrap()).collect(),
        };
        let home = Home {
            dir: std::env::temp_dir().join("rivven home"),
            is_of_service: false,
        };
        args.configure(ClusterConfig::new(2), &home)
    }

    #[test]
    fn the_host_decides_where_the_node_listens() {
        for (host, advertised, health) in [
            ("node2", "node2:9093", "0.0.0.0:9641"),
            ("10.0.0.2", "10.0.0.2:9093", "0.0.0.0:9641"),
            ("fd00::2", "[fd00::2]:9093", "[::]:9641"),
            ("127.0.0.2", "127.0.0.2:9093", "127.0.0.2:9641"),
            ("localhost", "localhost:9093", "127.0.0.1:9641"),
        ] {
            let config = configure(host, &[]).unwrap();
            assert_eq!(config.advertise_address, advertised.parse().ok());
            assert_eq!(config.admin.health_address.to_string(), health);
        }
    }

    #[test]
    fn the_file_has_the_given_settings_and_no_defaults() {
        let config = configure("node2", &["bind_address=0.0.0.0:7000", "cluster.zone=west"]).unwrap();
        assert_eq!(config.advertise_address, "node2:7000".parse().ok());
        let text = config.to_short_yaml();
        assert!(!text.contains("profile"), "{text}");
        assert_eq!(ClusterConfig::from_yaml_str(&text, "node.yaml").unwrap(), config);
        for wrong in ["node_id=7", "zone=", "zonne=a", "weight=heavy"] {
            assert!(configure("node2", &[wrong]).is_err(), "{wrong}");
        }
    }
}
