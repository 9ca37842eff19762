//! Codes of the HTTP API and its client.

codes! {
    OF_HTTP = "http";

    BAD_PARAMETER = "bad-parameter", Usage {
        "a parameter of the request or the command is invalid; the message names the fault"
            => "correct the parameter, and repeat the request",
    }
    BAD_ENCODING = "bad-encoding", Invalid {
        "the path or the query is not UTF-8 after percent-decoding"
            => "percent-encode the UTF-8 bytes of the text",
    }
    BAD_JSON = "bad-json", Usage {
        "the JSON is invalid; the message names the fault" => "correct the JSON, and repeat the request",
    }
    HOST_MISSING = "host-missing", Invalid {
        "the request has no `Host` header" => "send the address of the server as `Host`",
    }
    BAD_HOST = "bad-host", Invalid {
        "the `Host` header is invalid, or the request has several"
            => "send one header with a host and an optional port",
    }
    HOST_NOT_ALLOWED = "host-not-allowed", Denied {
        "the request has no valid token, and its `Host` header names an unknown host"
            => "send a valid token. Or use an IP address, `localhost` or the host of `advertise_address`",
    }
    TOKEN_MISSING = "token-missing", Unauthenticated {
        "the request needs a token, and has none"
            => "send `Authorization: Bearer` with a [token](operating/secure.md#tokens), or with the \
                content of `<data_dir>/admin.token`",
    }
    WRONG_TOKEN = "wrong-token", Unauthenticated {
        "the token is unknown or revoked. A command also reports it if the server has not proved that it \
         knows the token"
            => "send a valid token",
    }
    TOKEN_EXPIRED = "token-expired", Unauthenticated {
        "the token has expired" => "send a valid token",
    }
    BAD_ROLE = "bad-role", Invalid {
        "a new token has an unknown role" => "choose one of the [roles](operating/secure.md#roles)",
    }
    BAD_API_TOKEN = "bad-api-token", Invalid {
        "the name of a new token is invalid" => "choose a name in the form that the message describes",
    }
    API_TOKEN_LIFE = "api-token-life", Invalid {
        "the life of a new token is not between 1 minute and 10 years" => "choose a value in this range",
    }
    API_TOKEN_EXISTS = "api-token-exists", Conflict {
        "a valid token has this name" => "choose another name, or revoke it first",
    }
    API_TOKENS_FULL = "api-tokens-full", Conflict {
        "the cluster has 1,000 valid tokens" => "revoke those that nobody needs",
    }
    UNKNOWN_API_TOKEN = "unknown-api-token", NotFound {
        "no token has this name" => "see `rivven-node token list`",
    }
    TLS_REQUIRED = "tls-required", Invalid {
        "plain HTTP was sent to an address that other machines reach"
            => "use [https://](operating/admin-api.md#from-other-machines)",
    }
    CERTIFICATE_REFUSED = "certificate-refused", Denied {
        "the client certificate is revoked, or its member was removed" => "use another certificate",
    }
    CROSS_SITE_REQUEST = "cross-site-request", Denied {
        "a page of another site made a browser send a request with its certificate"
            => "open the page of the node, or use another program",
    }
    UNKNOWN_PATH = "unknown-path", NotFound {
        "nothing is served at this path" => "choose one of the [routes](operating/routes.md)",
    }
    UNKNOWN_CHECK = "unknown-check", NotFound {
        "the health check does not exist" => "check the name",
    }
    METHOD_NOT_ALLOWED = "method-not-allowed", WrongMethod {
        "the path does not accept this method" => "use a method from the `Allow` header",
    }
    BODY_TOO_SLOW = "body-too-slow", TooSlow {
        "the body did not arrive in time" => "send it again",
    }
    BODY_NOT_READ = "body-not-read", Invalid {
        "the body could not be read completely" => "send it again",
    }
    REVISION_MISMATCH = "revision-mismatch", Precondition {
        "the key is not at the revision in `if_revision`; nothing was changed" => "read it again",
    }
    CONDITION_NOT_SUPPORTED = "condition-not-supported", Precondition {
        "`If-Match` and `If-None-Match` work only for changes of keys; nothing was changed"
            => "remove the header",
    }
    BODY_TOO_LARGE = "body-too-large", TooLarge {
        "the body exceeds 1 MiB" => "send less",
    }
    NODE_STARTING = "node-starting", Unavailable {
        "the node is starting" => "wait until `/readyz` passes, or ask another node",
    }
    TOO_MANY_LISTINGS = "too-many-listings", Unavailable {
        "the node is already sending 64 long listings, or 48 to this caller. None of them ended within 8 \
         s"
            => "repeat the request, ask another node, or request a [short \
                page](operating/admin-api.md#listings-and-pages)",
    }
    TOO_MANY_ANSWERS = "too-many-answers", Unavailable {
        "too many long answers over QUIC, such as watches, are unfinished. The limits are 8 for one \
         caller, and 96 for the node"
            => "end one, or ask another node",
    }
    NODE_UNREACHABLE = "node-unreachable", Unavailable {
        "no node answers at the admin address, or at any address of `--server`"
            => "start the node, or give the right address",
    }
    REMOTE_ADMIN_UNSUPPORTED = "remote-admin-unsupported", Unavailable {
        "the node does not serve administration over QUIC: it is starting, or its program has no admin \
         API"
            => "name another node with `--server`, or run the command on its machine",
    }
    NO_ANSWER = "no-answer", Unknown {
        "the node did not answer in time" => "check its log",
    }
    GOSSIP_KEY_NOT_IN_USE = "gossip-key-not-in-use", Unavailable {
        "`gossip-keys rotate` stopped waiting; the rotation continues" => "the message names what blocks it",
    }
    ANSWER_NOT_UNDERSTOOD = "answer-not-understood", Failed {
        "the server at this address is not a node of this release" => "check the address",
    }
    BAD_REQUEST = "bad-request", Invalid {
        "a request over QUIC is not valid HTTP" => "send a method, a path and headers as HTTP defines them",
    }
    INTERNAL = "internal", Failed {
        "the node has failed while it made the answer" => "report this bug",
    }
}
