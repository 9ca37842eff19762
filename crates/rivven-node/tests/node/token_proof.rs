//! Tests that commands keep their token from a server that is not the node.

use std::{
    net::SocketAddr,
    path::PathBuf,
    process::Command,
    sync::{Arc, Mutex},
};

use cluster_rig::Rig;
use rivven_node::harness::token_path;
use rivven_transport::{ByteStream, TlsServer};
use tokio::{
    io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader},
    net::{TcpListener, TcpStream},
    task::JoinSet,
};

use crate::support::{cluster, prints, program, said, snapshot};

/// First byte of a TLS handshake.
const HANDSHAKE: u8 = 0x16;

/// Server that speaks HTTP and HTTPS, and records the heads of all requests.
#[derive(Clone)]
struct Mock {
    /// Certificate of another cluster.
    tls: TlsServer,
    answer: MockAnswer,
    heard: Arc<Mutex<String>>,
}

#[derive(Clone)]
enum MockAnswer {
    /// Refuses each request, and names this token file.
    Refuse(PathBuf),
    /// Refuses each request and ignores the challenge, as a node of release 0.1 does.
    Ignore,
    /// Passes each request on to the node at this address.
    Relay(SocketAddr),
}

async fn read_head(stream: &mut (impl tokio::io::AsyncBufRead + Unpin)) -> Option<String> {
    let mut head = String::new();
    while !head.ends_with("\r\n\r\n") {
        stream.read_line(&mut head).await.ok().filter(|len| *len > 0)?;
    }
    Some(head)
}

impl Mock {
    async fn serve(self, stream: TcpStream, remote: SocketAddr) -> Option<()> {
        let mut first = [0];
        stream.peek(&mut first).await.ok()?;
        let stream: Box<dyn ByteStream> = match first {
            [HANDSHAKE] => self.tls.accept(stream, remote).await.ok()?.stream,
            _ => Box::new(stream),
        };
        let mut stream = BufReader::new(stream);
        loop {
            let head = read_head(&mut stream).await?;
            self.heard.lock().unwrap().push_str(&head);
            let answer = match &self.answer {
                MockAnswer::Refuse(file) => format!(
                    "HTTP/1.1 401 No\r\nx-rivven-token-file: {}\r\nx-rivven-proof: {}\r\ncontent-length: 0\r\n\r\n",
                    file.display(),
                    rivven_types::ClusterId::from_bytes([1; 16])
                ),
                MockAnswer::Ignore => "HTTP/1.1 401 No\r\ncontent-length: 0\r\n\r\n".to_owned(),
                MockAnswer::Relay(node) => {
                    let mut node = BufReader::new(TcpStream::connect(node).await.ok()?);
                    node.write_all(head.as_bytes()).await.ok()?;
                    let answer = read_head(&mut node).await?;
                    let lines =
                        answer
                            .split_inclusive('\n')
                            .map(|line| match line.starts_with("content-length") {
                                true => "content-length: 0\r\n",
                                false => line,
                            });
                    lines.collect()
                }
            };
            stream.write_all(answer.as_bytes()).await.ok()?;
            stream.flush().await.ok()?;
        }
    }

    /// Runs `command` with the address of this server after `scheme`, and checks that it fails without sending a token.
    /// Returns its output.
    async fn gets_no_token(&self, mut command: Command, scheme: &str) -> String {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        command.arg(format!("--admin={scheme}{}", listener.local_addr().unwrap()));
        let mut connections = JoinSet::new();
        let serving = async {
            while let Ok((stream, remote)) = listener.accept().await {
                connections.spawn(self.clone().serve(stream, remote));
            }
        };
        let mut command = tokio::process::Command::from(command);
        let (text, exit) = tokio::select! {
            () = serving => panic!("the server has ended"),
            output = command.output() => said(output.unwrap()),
        };
        let heard = std::mem::take(&mut *self.heard.lock().unwrap());
        assert!(
            heard.contains("x-rivven-challenge") && !heard.contains("Bearer"),
            "{command:?}: {heard}"
        );
        assert!(
            text.contains("the token was not sent") && exit != Some(0),
            "{command:?}: {text}"
        );
        text
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_token_goes_only_to_a_server_that_knows_it() {
    let harness = cluster(1).await;
    let spec = harness.node(1).unwrap().spec();
    let own = token_path(&spec.data_dir);
    let named = harness.dir().join("named");
    let admin = format!("--admin={}", spec.admin);
    prints(program(["token", "create", "ci", "--role=admin", &admin, "--out"]).arg(&named));
    let rig = Rig::new(1);
    let other = rig.start_all().await.remove(0);
    let mock = |answer| Mock {
        tls: other.tls_server().unwrap(),
        answer,
        heard: Arc::default(),
    };
    let refusing = mock(MockAnswer::Refuse(own.clone()));
    let relaying = mock(MockAnswer::Relay(spec.admin));

    for words in ["member list", "settings set moves-in-flight 9"] {
        for file in [None, Some(&own), Some(&named)] {
            let command = || {
                let mut command = program(words.split(' '));
                command.args(file.map(|file| format!("--admin-token={}", file.display())));
                command
            };
            for scheme in ["", "http://"] {
                prints(command().arg(format!("--admin={scheme}{}", spec.admin)));
                refusing.gets_no_token(command(), scheme).await;
            }
            relaying.gets_no_token(command(), "").await;
        }
    }
    let mut list = program(["member", "list", "--admin-token"]);
    list.arg(&named);
    let text = mock(MockAnswer::Ignore).gets_no_token(list, "").await;
    assert!(text.contains("error[token-not-sent]"), "{text}");
    snapshot("token-not-sent", &text);
    other.shutdown().await;
}
