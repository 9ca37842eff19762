//! `cargo xtask manifests`: checks the Kubernetes manifests against the schemas of Kubernetes.

use std::path::Path;

use anyhow::{Result, ensure};
use xtask_support::python::{Args, Package};

/// Python package with the schemas of all versions.
const VALIDATOR: &str = "kubernetes-validate==1.37.0";
/// Oldest and newest version of Kubernetes for which the manifests are checked.
const VERSIONS: [&str; 2] = ["1.29.0", "1.37.0"];
/// Manifests with the objects of Kubernetes itself.
const MANIFEST: &str = "docs/kubernetes/rivven.yaml";

/// Checks the manifests. `cargo xtask kubernetes` runs them.
pub(crate) fn main(root: &Path, args: Args) -> Result<()> {
    let Some(validator) = Package::install(root, VALIDATOR, args)? else {
        return Ok(());
    };
    for version in VERSIONS {
        let mut check = validator.module("kubernetes_validate");
        check
            .args(["--strict", "--quiet"])
            .args(["--kubernetes-version", version, MANIFEST])
            .current_dir(root);
        ensure!(
            check.status()?.success(),
            "{MANIFEST} is not valid for Kubernetes {version}"
        );
        println!("{MANIFEST} is valid for Kubernetes {version}");
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use rivven_cluster::{AnonymousAccess, ClusterConfig};
    use rivven_types::ClusterId;
    use serde_json::Value;

    /// Field of a pod that contains its zone.
    const ZONE_FIELD: &str = "metadata.labels['topology.kubernetes.io/zone']";

    fn read(file: &str) -> Vec<Value> {
        let folder = xtask_support::root().join("docs/kubernetes");
        let text = std::fs::read_to_string(folder.join(file)).unwrap();
        serde_saphyr::from_multiple(&text).unwrap()
    }

    /// The only object of this kind in the files that `kustomization.yaml` names.
    fn object(kind: &str) -> Value {
        let kustomization = read("kustomization.yaml").remove(0);
        let files = kustomization["resources"].as_array().unwrap();
        let objects = files.iter().flat_map(|file| read(file.as_str().unwrap()));
        let mut found: Vec<Value> = objects.filter(|object| object["kind"] == kind).collect();
        assert_eq!(found.len(), 1, "objects of the kind {kind}");
        found.remove(0)
    }

    /// Text of the configuration file of all pods.
    fn configuration() -> String {
        let map = object("ConfigMap");
        assert_eq!(map["data"].as_object().unwrap().len(), 1);
        map["data"]["rivven.yaml"].as_str().unwrap().to_owned()
    }

    /// Environment variables of a pod in `zone`.
    fn environment(zone: &str) -> Vec<(String, String)> {
        let set = object("StatefulSet");
        let container = &set["spec"]["template"]["spec"]["containers"][0];
        let mut environment = Vec::new();
        for variable in container["env"].as_array().unwrap() {
            let name = variable["name"].as_str().unwrap();
            let is_zone = variable["valueFrom"]["fieldRef"]["fieldPath"] == ZONE_FIELD;
            let value = if is_zone {
                zone
            } else {
                variable["value"].as_str().unwrap()
            };
            environment.push((name.to_owned(), value.to_owned()));
        }
        environment
    }

    #[test]
    fn the_embedded_configuration_is_valid_for_every_pod() {
        for zone in ["", "eu-a"] {
            let mut config = ClusterConfig::from_yaml_str(&configuration(), "rivven.yaml").unwrap();
            config.apply_env(environment(zone)).unwrap();
            // The machine of this test is no pod.
            config.set("cluster.node_id", "3", "--node-id").unwrap();
            config.validate().unwrap();
            assert_eq!(
                config.effective().zone.as_deref(),
                (!zone.is_empty()).then_some(zone)
            );
        }
    }

    /// `kubectl port-forward` refuses a port that a pod declares only for UDP.
    #[test]
    fn the_port_of_clients_is_declared_for_udp_and_tcp() {
        let config = ClusterConfig::from_yaml_str(&configuration(), "rivven.yaml").unwrap();
        assert_eq!(config.tcp_clients, Some(true));
        let check = |ports: &Value, number: &str| {
            let ports = ports.as_array().unwrap().iter();
            let of_clients = ports.filter(|port| port[number] == config.bind_address.port());
            let protocols: Vec<_> = of_clients.map(|port| port["protocol"].as_str()).collect();
            assert_eq!(protocols, [Some("UDP"), Some("TCP")], "{number}");
        };
        check(&object("Service")["spec"]["ports"], "port");
        let set = object("StatefulSet");
        let container = &set["spec"]["template"]["spec"]["containers"][0];
        check(&container["ports"], "containerPort");
    }

    #[test]
    fn the_node_has_no_key_of_the_authority_and_serves_no_keys_without_a_token() {
        let config = ClusterConfig::from_yaml_str(&configuration(), "rivven.yaml").unwrap();
        assert_eq!(config.admin.anonymous, AnonymousAccess::Metrics);
        assert_eq!(config.tls.issuer.ca_key, None);
        let set = object("StatefulSet");
        let pod = &set["spec"]["template"]["spec"];
        assert!(pod["shareProcessNamespace"].is_null());
        let volumes = pod["volumes"].as_array().unwrap();
        for mount in pod["containers"][0]["volumeMounts"].as_array().unwrap() {
            let mut mounted = volumes.iter().filter(|volume| volume["name"] == mount["name"]);
            assert!(
                !mounted.any(|volume| volume.to_string().contains("secret")),
                "{mount}"
            );
        }
    }

    #[test]
    fn the_first_pods_found_the_cluster() {
        let founders = object("StatefulSet")["spec"]["replicas"].as_u64().unwrap();
        assert!(configuration().contains(&format!("founders: {founders} ")));
    }

    #[test]
    fn the_authority_of_cert_manager_names_a_cluster() {
        let authority = object("Certificate");
        let uri = authority["spec"]["uris"][0].as_str().unwrap();
        let id = uri
            .strip_prefix("rivven://")
            .and_then(|rest| rest.strip_suffix("/ca"));
        id.unwrap().parse::<ClusterId>().unwrap();
    }
}
