//! Simulation of the StatefulSet controller and the kubelets: creates, restarts and removes the pods of the manifests.

use std::{
    fs::File,
    path::{Path, PathBuf},
    process::{Child, Command},
    sync::Arc,
    time::Duration,
};

use anyhow::Context as _;
use rivven_admin::AdminToken;
use rivven_node::{
    client::AdminClient,
    harness::{Machine as _, token_path, until},
};

use super::{
    super::{
        context::{Context, STEP_LIMIT},
        hosts::{Container, Host, Network},
    },
    manifest::{Manifests, Volume},
};

/// Time limit of a request.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);
/// Number of log lines per pod in a failure report.
const TAIL_LINES: usize = 12;

/// Settings of OpenSSL for an authority like that of cert-manager.
const AUTHORITY: &str = "
[req]
prompt = no
string_mask = nombstr
distinguished_name = subject
x509_extensions = extensions
[subject]
CN = {name}
[extensions]
keyUsage = critical, digitalSignature, keyEncipherment, keyCertSign
basicConstraints = critical, CA:TRUE
subjectKeyIdentifier = hash
subjectAltName = URI:{uri}
";

/// Pods of the manifests, each on a host that has the pod's name.
pub(super) struct StatefulSet {
    manifests: Manifests,
    network: Network,
    program: PathBuf,
    /// Certificate and key of the authority, as in a secret of type `kubernetes.io/tls`.
    secret: Vec<(String, String)>,
    pods: Vec<Pod>,
}

struct Pod {
    host: Arc<Host>,
    log: PathBuf,
    process: Option<Child>,
}

impl StatefulSet {
    /// Prepares hosts for `pods` pods, and the certificate authority.
    pub(super) fn new(context: &Context<'_>, manifests: Manifests, pods: usize) -> anyhow::Result<Self> {
        let network = context.network()?.clone();
        let dir = context.harness.dir();
        let (name, uri) = manifests.authority()?;
        let pod = |ordinal| {
            let name = format!("rivven-{ordinal}");
            anyhow::Ok(Pod {
                host: network.add_host(&name)?,
                log: dir.join(name).with_extension("txt"),
                process: None,
            })
        };
        Ok(Self {
            pods: (0..pods).map(pod).collect::<anyhow::Result<_>>()?,
            secret: authority(dir, &name, &uri)?,
            program: context.binary.clone(),
            network,
            manifests,
        })
    }

    /// Number of pods in the manifest.
    pub(super) fn replicas(&self) -> anyhow::Result<usize> {
        let replicas = self.manifests.spec("/replicas")?.as_u64();
        Ok(usize::try_from(replicas.context("no number")?)?)
    }

    /// `kubectl scale`: starts or stops pods, all at once, and waits until the others are ready members.
    pub(super) async fn scale(&mut self, replicas: usize) -> anyhow::Result<()> {
        for ordinal in 0..self.pods.len() {
            let runs = self.pod(ordinal)?.process.is_some();
            if ordinal < replicas && !runs {
                self.start(ordinal)?;
            }
            if ordinal >= replicas && runs {
                self.signal(ordinal)?;
            }
        }
        for ordinal in replicas..self.pods.len() {
            self.wait_end(ordinal).await?;
        }
        self.publish()?;
        self.wait_healthy().await
    }

    /// `kubectl rollout restart`: replaces one pod after the other, the last one first.
    pub(super) async fn restart_all(&mut self) -> anyhow::Result<()> {
        for ordinal in (0..self.pods.len()).rev() {
            self.replace(ordinal).await?;
        }
        self.wait_healthy().await
    }

    /// Replaces a pod together with its volume claim.
    pub(super) async fn lose_volume(&mut self, ordinal: usize) -> anyhow::Result<()> {
        self.signal(ordinal)?;
        self.wait_end(ordinal).await?;
        self.pod(ordinal)?.host.wipe_disk()?;
        self.replace(ordinal).await?;
        self.wait_healthy().await
    }

    /// Stops a pod, and starts it with another address.
    async fn replace(&mut self, ordinal: usize) -> anyhow::Result<()> {
        if self.pod(ordinal)?.process.is_some() {
            self.signal(ordinal)?;
            self.wait_end(ordinal).await?;
        }
        self.network.readdress(&self.pod(ordinal)?.host)?;
        self.start(ordinal)?;
        self.wait_ready(ordinal).await
    }

    fn pod(&self, ordinal: usize) -> anyhow::Result<&Pod> {
        self.pods.get(ordinal).context("no such pod")
    }

    fn start(&mut self, ordinal: usize) -> anyhow::Result<()> {
        let manifests = &self.manifests;
        let volume_group = manifests.number("/securityContext/fsGroup")?;
        let zone = format!("zone-{}", ordinal % 3);
        let pod = self.pods.get_mut(ordinal).context("no such pod")?;
        let mut mounts = Vec::new();
        for (number, (path, volume)) in manifests.volumes(&self.secret)?.into_iter().enumerate() {
            let name = format!("volume-{number}");
            let source = match volume {
                Volume::Claim => pod.host.disk_volume(volume_group)?,
                Volume::Empty => pod.host.volume(&name, &[], volume_group)?,
                Volume::Files(files) => pod.host.volume(&name, &files, volume_group)?,
            };
            mounts.push((source, path));
        }
        let mut arguments = manifests.arguments()?;
        // Ends the pod with this process.
        arguments.push("--end-with-stdin".into());
        let container = Container {
            program: &self.program,
            arguments,
            environment: manifests.environment(&zone)?,
            mounts,
            user: manifests.number("/securityContext/runAsUser")?,
            group: manifests.number("/securityContext/runAsGroup")?,
            volume_group,
        };
        let log = File::options().create(true).append(true).open(&pod.log)?;
        pod.process = Some(pod.host.start(&container, log)?);
        self.publish()
    }

    /// Sends SIGTERM, as there is no preStop hook.
    fn signal(&self, ordinal: usize) -> anyhow::Result<()> {
        anyhow::ensure!(
            self.manifests.container("/lifecycle").is_err(),
            "the test knows no hooks"
        );
        let process = self
            .pod(ordinal)?
            .process
            .as_ref()
            .context("the pod does not run")?;
        let pid = nix::unistd::Pid::from_raw(i32::try_from(process.id())?);
        Ok(nix::sys::signal::kill(pid, nix::sys::signal::Signal::SIGTERM)?)
    }

    /// Waits for the end of a pod within its grace period.
    async fn wait_end(&mut self, ordinal: usize) -> anyhow::Result<()> {
        let grace = self.manifests.number("/terminationGracePeriodSeconds")?;
        let pod = self.pods.get_mut(ordinal).context("no such pod")?;
        let Some(mut process) = pod.process.take() else {
            return Ok(());
        };
        let what = format!("pod {ordinal} ends");
        let process = std::sync::Mutex::new(&mut process);
        let ended = until(&what, Duration::from_secs(grace.into()), || async {
            let ended = process.lock().map_err(|e| e.to_string())?.try_wait();
            ended.map_err(|e| e.to_string())?.ok_or_else(|| "it runs".into())
        })
        .await?;
        anyhow::ensure!(ended.success(), "pod {ordinal} ended with {ended}");
        self.publish()
    }

    /// Updates the records of the headless service.
    fn publish(&self) -> anyhow::Result<()> {
        let service = self.manifests.spec("/serviceName")?.as_str().unwrap_or_default();
        let running = self.pods.iter().filter(|pod| pod.process.is_some());
        let addresses: Vec<_> = running.flat_map(|pod| pod.host.addresses()).collect();
        self.network.set_alias(service, &addresses)
    }

    /// Waits until the readiness probe of a pod succeeds.
    async fn wait_ready(&self, ordinal: usize) -> anyhow::Result<()> {
        let probe = self.manifests.container("/readinessProbe/httpGet/path")?;
        let path = probe.as_str().unwrap_or_default();
        let pod = self.pod(ordinal)?;
        let what = format!("pod {ordinal} is ready");
        until(&what, STEP_LIMIT, || async move {
            // The kubelet uses the address of the pod.
            let address = pod.host.addresses().into_iter().find(std::net::IpAddr::is_ipv4);
            let address = address.ok_or("no address")?;
            let mut client = client_at(&pod.host, (address, 9641).into());
            match client.text(path).await {
                Ok((status, _)) if status.is_success() => Ok(()),
                Ok((_, text)) => Err(text),
                Err(error) => Err(error.to_string()),
            }
        })
        .await
    }

    /// Waits until all pods are ready, and members with nothing left to change.
    async fn wait_healthy(&self) -> anyhow::Result<()> {
        let running: Vec<usize> = (0..self.pods.len())
            .filter(|at| self.pods.get(*at).is_some_and(|pod| pod.process.is_some()))
            .collect();
        for ordinal in &running {
            self.wait_ready(*ordinal).await?;
        }
        let Some(first) = running.first() else {
            return Ok(());
        };
        until("all pods are members", STEP_LIMIT, || async {
            let mut client = self.client(*first).map_err(|e| e.to_string())?;
            let view = client.membership().await.map_err(|e| e.to_string())?;
            let live = view.members.iter().filter(|member| member.lives).count();
            if live == running.len() && view.next.is_none() {
                return Ok(());
            }
            Err(format!("{view:?}"))
        })
        .await
    }

    /// Client of a pod's admin API, in the pod and with its token.
    pub(super) fn client(&self, ordinal: usize) -> anyhow::Result<AdminClient> {
        let host = &self.pod(ordinal)?.host;
        let token = AdminToken::load(&token_path(
            &host.disk_volume(self.manifests.number("/securityContext/fsGroup")?)?,
        ))?;
        Ok(client_at(host, ([127, 0, 0, 1], 9640).into()).with_token(token.reveal()))
    }

    /// Last log lines of every pod.
    pub(super) fn log_tails(&self) -> String {
        let mut text = String::new();
        for pod in &self.pods {
            let log = std::fs::read_to_string(&pod.log).unwrap_or_default();
            let lines: Vec<&str> = log.lines().collect();
            let tail = lines
                .get(lines.len().saturating_sub(TAIL_LINES)..)
                .unwrap_or_default();
            text += &format!("last lines of {}:\n{}\n", pod.host.name(), tail.join("\n"));
        }
        text
    }
}

impl Drop for Pod {
    fn drop(&mut self) {
        if let Some(mut process) = self.process.take() {
            let _ = process.kill();
            let _ = process.wait();
        }
    }
}

fn client_at(host: &Arc<Host>, address: std::net::SocketAddr) -> AdminClient {
    let host = Arc::clone(host);
    AdminClient::new(address)
        .with_timeout(REQUEST_TIMEOUT)
        .with_sockets(Arc::new(move |address| host.socket(address)))
}

/// Creates an authority with the fields and encodings of cert-manager. Returns the files of its secret.
fn authority(dir: &Path, name: &str, uri: &str) -> anyhow::Result<Vec<(String, String)>> {
    let [settings, key, certificate] = ["authority.cnf", "tls.key", "tls.crt"].map(|file| dir.join(file));
    let text = AUTHORITY.replace("{name}", name).replace("{uri}", uri);
    std::fs::write(&settings, text)?;
    openssl(
        ["ecparam", "-name", "prime256v1", "-genkey", "-noout", "-out"],
        &[&key],
    )?;
    openssl(
        ["req", "-x509", "-days", "3650", "-config"],
        &[&settings, "-key".as_ref(), &key, "-out".as_ref(), &certificate],
    )?;
    let [key, certificate] = [key, certificate].map(std::fs::read_to_string);
    let certificate = certificate?;
    let files = [
        ("ca.crt", certificate.clone()),
        ("tls.crt", certificate),
        ("tls.key", key?),
    ];
    Ok(files.map(|(name, text)| (name.to_owned(), text)).into())
}

fn openssl<const N: usize>(arguments: [&str; N], files: &[&Path]) -> anyhow::Result<()> {
    let made = Command::new("openssl").args(arguments).args(files).output();
    let made = made.context("cannot run openssl")?;
    let said = String::from_utf8_lossy(&made.stderr);
    anyhow::ensure!(made.status.success(), "openssl makes no authority: {said}");
    Ok(())
}
