use super::*;
use std::path::Path;

const MINIMUM: &str = "[node]\nid = 1\ndata_dir = \"d\"\n";

fn load(text: &str, environment: &[(&str, &str)], flags: &[(&str, &str, &str)]) -> Result<Config, ConfigError> {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("mks.toml");
    std::fs::write(&file, text).unwrap();
    let result = Config::load(&Sources {
        file: Some(file),
        environment: environment.iter().map(|(name, value)| ((*name).into(), (*value).into())).collect(),
        flags: flags
            .iter()
            .map(|(name, field, value)| Flag { name: (*name).into(), field: (*field).into(), value: (*value).into() })
            .collect(),
    });
    // Errors name the configuration file by its path. Strip the temporary directory, whose name is random.
    result.map_err(|mut error| {
        for problem in &mut error.problems {
            problem.origin = problem.origin.replace(&format!("{}/", dir.path().display()), "");
        }
        error
    })
}

#[test]
fn id_and_data_dir_are_enough() {
    let config = load(MINIMUM, &[], &[]).unwrap();
    let mut expected = Config::default();
    expected.node.id = NodeId(1);
    expected.node.data_dir = "d".into();
    assert_eq!(config, expected);
}

#[test]
fn flags_override_the_environment_which_overrides_the_file() {
    let text = "[node]\nid = 1\ndata_dir = \"file\"\nzone = \"file\"\nweight = 10\n";
    let environment =
        [("MKS_NODE__ZONE", "environment"), ("MKS_NODE__WEIGHT", "20"), ("MKS_ADDR", "x"), ("HOME", "/__")];
    let config = load(text, &environment, &[("--set", "node.weight", "30")]).unwrap();
    assert_eq!(config.node.data_dir, Path::new("file"));
    assert_eq!(config.node.zone, "environment");
    assert_eq!(config.node.weight, 30);
}

#[test]
fn a_variable_takes_the_type_that_its_field_has() {
    let environment = [
        ("MKS_NODE__ZONE", "17"),
        ("MKS_CLUSTER__JOIN", "10.0.0.1:7401, node-2:7401"),
        ("MKS_CLUSTER__KEY", "0001020304050607080910111213141516171819202122232425262728293031"),
        ("MKS_LIMITS__VALUE_BYTES_MAX", "1_000"),
        ("MKS_STORAGE__OPTIONS__COMPRESSION", "lz4"),
        ("MKS_LOG__FORMAT", "json"),
        ("MKS_METRICS__ENABLED", "false"),
    ];
    let config = load(MINIMUM, &environment, &[]).unwrap();
    assert_eq!(config.node.zone, "17");
    assert_eq!(config.cluster.join, ["10.0.0.1:7401", "node-2:7401"]);
    assert_eq!(config.cluster.key.unwrap().bytes()[31], 0x31);
    assert_eq!(config.limits.value_bytes_max, 1_000);
    assert_eq!(config.storage.options["compression"], "lz4");
    assert_eq!(config.log.format, LogFormat::Json);
    assert!(!config.metrics.enabled);
}

/// Pairs of an invalid configuration file and the fragments that its error message must contain. Each file causes one
/// error, whose message must start with the first fragment.
const BAD_FILES: &[(&str, &[&str])] = &[
    ("[node]\nid = 1\nwieght = 3\n", &["mks.toml:3: ", "unknown field `wieght`", "`weight`"]),
    ("[node]\nid = 1\n\n[nodes]\nid = 2\n", &["mks.toml:4: ", "unknown field `nodes`", "`node`"]),
    ("[node]\nid = \"one\"\n", &["mks.toml:2: ", "invalid type: string \"one\""]),
    ("[node]\nid = -1\n", &["mks.toml:2: ", "-1"]),
    ("[node]\nid = 1\nid = 2\n", &["mks.toml:3: ", "duplicate key"]),
    ("[node]\nid = \n", &["mks.toml:2: "]),
    ("[node\nid = 1\n", &["mks.toml:1: "]),
    ("[listen]\nclient = \"localhost\"\n", &["mks.toml:2: ", "port is missing, as in localhost:7400"]),
    ("[listen]\nclient = 7400\n", &["mks.toml:2: ", "integer `7400`, expected an IP address and a port"]),
    (
        "[listen]\nhttp_origins = [\"https://kv.example.org\", \"*\"]\n",
        &["mks.toml:2: listen.http_origins has \"*\", but an origin is like https://kv.example.org"],
    ),
    ("[listen]\nhttp = \"node-1:7402\"\n", &["mks.toml:2: ", "listen.advertise = \"node-1\""]),
    ("[log]\nformat = \"xml\"\n", &["mks.toml:2: ", "unknown variant `xml`", "`text`"]),
    ("[storage]\nadapter = \"leveldb\"\n", &["mks.toml:2: ", "no adapter named \"leveldb\"", "fjall"]),
    ("[storage]\noptions = { level = 3 }\n", &["mks.toml:2: ", "expected a string"]),
    ("[storage]\nadapter = \"./no.wasm\"\n", &["mks.toml:2: storage.adapter names ./no.wasm", "no such file"]),
    ("[storage]\nadapter = []\n", &["mks.toml:2: storage.adapter names 0 adapters"]),
    ("[storage]\nadapter = \"compress\"\n", &["mks.toml:2: storage.adapter ends with compress", "\"fjall\""]),
    ("[storage]\nadapter = [\"fjall\", \"fjall\"]\n", &["mks.toml:2: storage.adapter names fjall before the end"]),
    ("[storage]\nadapter = [\"compress\", \"leveldb\"]\n", &["mks.toml:2: ", "no adapter named \"leveldb\""]),
    ("[storage]\nadapter = [{ name = \"compress\", key = \"k\" }]\n", &["mks.toml:2: ", "unknown field `key`"]),
    ("[storage]\nadapter = 3\n", &["mks.toml:2: ", "the name of an adapter, or a list of adapters"]),
    (
        "[storage]\nprevious_adapters = [\"memory\"]\n",
        &["mks.toml:2: storage.previous_adapters names memory", "which is an engine"],
    ),
    ("[storage]\nshadow = \"leveldb\"\n", &["mks.toml:2: ", "no adapter named \"leveldb\""]),
    ("[storage]\nshadow = \"memory\"\n", &["mks.toml:2: storage.shadow is memory, which stores nothing"]),
    ("[storage]\nshadow = { name = \"compress\" }\n", &["mks.toml:2: storage.shadow is compress", "\"rocksdb\""]),
    ("[storage]\nshadow = \"./no.wasm\"\n", &["mks.toml:2: storage.shadow names ./no.wasm", "no such file"]),
    (
        "[storage]\nadapter = \"memory\"\nshadow = \"fjall\"\n",
        &["mks.toml:3: storage.shadow is fjall, but the `memory` engine can't have a shadow"],
    ),
    (
        "[storage]\nadapter = [{ name = \"encrypt\", secrets = { key = \"no.key\" } }, \"fjall\"]\n",
        &["mks.toml:2: storage.adapter names no.key as the secret `key` of encrypt", "no such file"],
    ),
    (
        "[storage]\nadapter = [{ name = \"fjall\", options = { workers = \"3\" } }]\noptions = { workers = \"4\" }\n",
        &["mks.toml:3: storage.options are those of fjall", "keep them in one place"],
    ),
    ("[cluster]\nkey = \"00ff\"\n", &["mks.toml:2: ", "3 bytes; a key is 32 bytes"]),
    ("[cluster]\njoin = [\"node-1\"]\n", &["mks.toml:2: cluster.join", "\"node-1\" is not host:port: add the port"]),
    ("[cluster]\njoin = [\"http://a:7401\"]\n", &["mks.toml:2: cluster.join", "write \"a:7401\""]),
    ("[cluster]\njoin = [\"::1:7401\"]\n", &["mks.toml:2: cluster.join", "is not host:port"]),
    ("[cluster]\npartition_bits = 15\n", &["mks.toml:2: cluster.partition_bits is 15, the most is 14"]),
    ("[listen]\nhttp = \"127.0.0.1:7400\"\n", &["mks.toml:2: listen.http is 127.0.0.1:7400, and so is listen.client"]),
    ("[listen]\npeer = \"0.0.0.0:7401\"\n", &["mks.toml:2: listen.peer 0.0.0.0:7401", "set listen.advertise"]),
    ("[listen]\nadvertise = \"a:1\"\n", &["mks.toml:2: listen.advertise", "without a port"]),
    (
        "[limits]\nbatch_bytes_max = 1000\n",
        &["mks.toml:2: limits.value_bytes_max is 4194304, more than limits.batch_bytes_max (1000)"],
    ),
    ("[limits]\nvalue_bytes_max = 0\n", &["mks.toml:2: limits.value_bytes_max is 0, the least is 1"]),
    (
        "[limits]\nvalue_bytes_max = 60_000_000\nbatch_bytes_max = 60_000_000\n",
        &["mks.toml:2: limits.value_bytes_max is 60000000, the most is 49283072"],
    ),
    ("[storage]\nreserve_bytes = 0\n", &["mks.toml:2: storage.reserve_bytes is 0, the least is 268435456"]),
    ("[limits]\nkey_bytes_max = 65536\n", &["mks.toml:2: limits.key_bytes_max is 65536, the most is 16384"]),
    ("[limits]\ndeadline_max_ms = 4000\n", &["mks.toml:2: limits.deadline_default_ms is 5000, more than"]),
    ("[gossip]\nprobe_timeout_ms = 300\n", &["mks.toml:2: gossip.probe_timeout_ms is 300, but must be less than"]),
    ("[gossip]\nprobe_period_ms = 2000\n", &["mks.toml:2: gossip.probe_period_ms is 2000, more than"]),
    ("[log]\nlevel = \"mks=loud\"\n", &["mks.toml:2: log.level \"mks=loud\" is not a log level"]),
    ("[log]\nlevel = \"inof,mks=debug\"\n", &["mks.toml:2: log.level", "no level is named inof"]),
    ("[log]\nlevel = \"info,mks::net=debug\"\n", &["mks.toml:2: log.level", "mks::net=debug selects nothing"]),
    ("[log]\nlevel = \"\"\n", &["mks.toml:2: log.level \"\" is not a log level"]),
    ("[node]\nid\u{a0}= 1\n", &["mks.toml:2: ", "the line has a no-break space"]),
    ("[node]\nzone = “a”\n", &["mks.toml:2: ", "the line has a typographic quote"]),
    ("[node]\ndrain_ms = \"5s\"\n", &["mks.toml:2: ", "expected a whole number"]),
    ("[cluster]\njoin = \"a:1\"\n", &["mks.toml:2: ", "expected a list"]),
    ("[listen]\nadvertise = \"$HOSTNAME\"\n", &["mks.toml:2: listen.advertise", "must be a host name"]),
    ("[listen]\nhttp = \"0.0.0.0:7400\"\nadvertise = \"a\"\n", &["mks.toml:2: listen.http", "a port of its own"]),
    ("[audit]\nto = \"stderr\"\n", &["mks.toml:2: audit.to", "\"./stderr\" for a file"]),
    ("[security]\nblocked_file = \"\"\n", &["mks.toml:2: security.blocked_file", "the path is empty"]),
    ("[cluster]\nkey_file = \"$KEY\"\n", &["mks.toml:2: cluster.key_file", "has a variable"]),
];

#[test]
fn a_bad_file_is_refused_with_file_line_and_reason() {
    for (text, pieces) in BAD_FILES {
        let set = [("MKS_NODE__ID", "1"), ("MKS_NODE__DATA_DIR", "d")];
        let error = load(text, &set, &[]).map(drop).unwrap_err();
        let message = error.to_string();
        assert_eq!(error.problems.len(), 1, "{text:?}: {message}");
        let problem = format!("{}: {}", error.problems[0].origin, error.problems[0].reason);
        assert!(problem.starts_with(pieces[0]), "{text:?}: {message}");
        assert!(pieces.iter().all(|piece| problem.contains(piece)), "{text:?}: {message}");
        assert!(!error.problems[0].reason.contains('\n'), "{text:?}: {message}");
    }
}

#[test]
fn a_bad_variable_or_flag_is_named() {
    let error = load(MINIMUM, &[("MKS_NODE__WEIGHT", "heavy")], &[]).unwrap_err().to_string();
    assert!(error.contains("environment variable MKS_NODE__WEIGHT: node.weight = \"heavy\": invalid type"), "{error}");
    let error = load(MINIMUM, &[("MKS_NODE__WIEGHT", "1")], &[]).unwrap_err().to_string();
    assert!(error.contains("environment variable MKS_NODE__WIEGHT") && error.contains("unknown field"), "{error}");
    let error = load(MINIMUM, &[], &[("--weight", "node.weight", "0")]).unwrap_err().to_string();
    assert!(error.contains("--weight: node.weight is 0, the least is 1"), "{error}");
    let error = load(MINIMUM, &[], &[("--set", "weight", "1")]).unwrap_err().to_string();
    assert!(error.contains("--set: sets \"weight\", which is not a setting"), "{error}");
    let error = load(MINIMUM, &[("MKS_CLUSTER__NAME", "a\nid = 7")], &[]).map(|config| config.node);
    assert_eq!(error.unwrap().id, NodeId(1), "a newline is part of the value");
}

#[test]
fn a_variable_that_lacks_an_underscore_is_refused() {
    let error = load(MINIMUM, &[("MKS_STORAGE_ADAPTER", "encrypt")], &[]).unwrap_err().to_string();
    assert!(error.contains("storage.adapter is set by MKS_STORAGE__ADAPTER, with two underscores"), "{error}");
    let others = ["MKS_ADDR", "MKS_NODE_PORT_7400_TCP", "MKS_NODE_SERVICE_HOST", "NODE_ID"];
    assert!(load(MINIMUM, &others.map(|name| (name, "1")), &[]).is_ok());
    let both = [("MKS_NODE_ID", "1"), ("MKS_NODE__ID", "1")];
    assert!(load(MINIMUM, &both, &[]).is_ok(), "the correctly spelled variable is set too");
    let error = load("", &both[..1], &[]).unwrap_err().to_string();
    assert!(error.contains("node.id is missing") && error.contains("MKS_NODE__ID"), "{error}");
}

#[test]
fn all_missing_settings_are_reported_together() {
    let error = Config::load(&Sources::default()).unwrap_err().to_string();
    assert!(error.contains("node.id is missing") && error.contains("node.data_dir is missing"), "{error}");
    let error = load("[node]\nid = 0\ndata_dir = \"d\"\n", &[], &[]).unwrap_err().to_string();
    assert!(error.contains("node.id"), "0 is not a valid id: {error}");
}

#[test]
fn a_memory_limit_lowers_the_engine_and_one_that_is_too_small_is_refused() {
    let limited = |bytes: &str, batch: &str| {
        load(MINIMUM, &[("MKS_NODE__MEMORY_BYTES_MAX", bytes), ("MKS_LIMITS__BATCH_BYTES_MAX", batch)], &[])
    };
    assert_eq!(limited("0", "16777216").unwrap().memory_budget().engine, 256 << 20);
    assert!(limited("268435456", "16777216").unwrap().memory_budget().engine < 128 << 20);
    let error = limited("512", "16777216").unwrap_err().to_string();
    assert!(error.contains("node.memory_bytes_max is 512 bytes, the least is 268435456"), "{error}");
    let error = limited("268435456", "100000000").unwrap_err().to_string();
    assert!(error.contains("less than 16 times limits.batch_bytes_max"), "{error}");
}

#[test]
fn each_setting_in_bytes_takes_a_unit() {
    let mut section = "";
    for line in EXAMPLE.lines() {
        section = line.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')).unwrap_or(section);
        let Some((name, _)) = line.split_once(" = ").filter(|(name, _)| name.contains("bytes")) else { continue };
        let read = |value: &str| toml::from_str::<Config>(&format!("[{section}]\n{name} = {value}"));
        assert_eq!(read("\"512MiB\""), read("536870912"), "{name}");
    }
    let config = load(MINIMUM, &[("MKS_NODE__MEMORY_BYTES_MAX", "512Mi")], &[]).unwrap();
    assert_eq!(config.node.memory_bytes_max, 512 << 20);
}

#[test]
fn the_error_for_a_missing_file_names_it() {
    let sources = Sources { file: Some("/nowhere/mks.toml".into()), ..Sources::default() };
    let error = Config::load(&sources).unwrap_err().to_string();
    assert!(error.contains("/nowhere/mks.toml: can't be read"), "{error}");
}

#[test]
fn advertised_addresses_use_the_bound_ports() {
    let bound = |port| SocketAddr::from(([0, 0, 0, 0], port));
    let mut listen = Listen { advertise: Some("node-1".into()), ..Listen::default() };
    listen.advertise_http = Some("proxy:80".into());
    let addresses = listen.advertised(bound(1), bound(2), bound(3));
    assert_eq!(addresses.client, "node-1:1");
    assert_eq!(addresses.peer, "node-1:2");
    assert_eq!(addresses.http, "proxy:80");
    listen.advertise = Some("fd00::7".into());
    assert_eq!(listen.advertised(bound(1), bound(2), bound(3)).client, "[fd00::7]:1");
}

#[test]
fn an_unknown_setting_is_refused_with_the_names_of_its_section() {
    let error = load(&format!("{MINIMUM}[cluster]\nexpect = 3\n"), &[], &[]).unwrap_err().to_string();
    assert!(error.contains("mks.toml:5: unknown field `expect`") && error.contains("`initial_nodes`"), "{error}");
    let error = load(MINIMUM, &[("MKS_LIMITS__SEALS", "false")], &[]).unwrap_err().to_string();
    assert!(error.contains("unknown field `seals`") && error.contains("`tombstone_gc`"), "{error}");
}

/// Returns the names of all settings in a configuration section. They are parsed from serde's "unknown field" error,
/// which lists the valid names.
fn fields(section: &str) -> Vec<String> {
    let error = toml::from_str::<Config>(&format!("[{section}]\nno_such_field = 1\n")).unwrap_err();
    let (_, list) = error.message().split_once("expected ").unwrap();
    list.split('`').skip(1).step_by(2).map(str::to_owned).collect()
}

fn sections() -> Vec<String> {
    let error = toml::from_str::<Config>("no_such_section = 1").unwrap_err();
    let (_, list) = error.message().split_once("one of ").unwrap();
    list.split('`').skip(1).step_by(2).map(str::to_owned).collect()
}

#[test]
fn the_example_shows_every_default() {
    let example: Config = toml::from_str(EXAMPLE).unwrap();
    let mut expected = Config::default();
    expected.node.id = NodeId(1);
    expected.node.data_dir = "/var/lib/mks".into();
    assert_eq!(example, expected);
}

#[test]
fn the_example_documents_every_setting() {
    let uncommented: String = EXAMPLE
        .lines()
        .map(|line| line.strip_prefix('#').filter(|rest| !rest.starts_with(' ')).unwrap_or(line))
        .fold(String::new(), |mut text, line| {
            text.push_str(line);
            text.push('\n');
            text
        });
    toml::from_str::<Config>(&uncommented).unwrap();
    let table: toml::Table = toml::from_str(&uncommented).unwrap();
    assert_eq!(sections().len(), table.len());
    for section in sections() {
        // The example configuration file omits test-only settings.
        for field in fields(&section).into_iter().filter(|field| !field.starts_with("test_")) {
            assert!(table[&section].get(&field).is_some(), "[{section}] {field} is not in docs/mks.example.toml");
        }
    }
}

#[test]
fn only_two_sandboxed_engines_divide_their_memory() {
    let bytes = |engine: Adapter, shadow: Option<Adapter>| {
        let mut config = Config::default();
        config.node.memory_bytes_max = 696 << 20;
        config.storage.adapter.0 = vec![engine.into()];
        config.storage.shadow = shadow.map(Link::from);
        config.sandboxed_engine_bytes()
    };
    assert_eq!(bytes(Adapter::Fjall, None), 400 << 20, "for the source of a migration");
    assert_eq!(bytes(Adapter::Fjall, Some(Adapter::Bitcask)), 400 << 20);
    assert_eq!(bytes(Adapter::Bitcask, Some(Adapter::Fjall)), 400 << 20);
    assert_eq!(bytes(Adapter::Bitcask, Some(Adapter::Component("mine.wasm".into()))), 200 << 20);
}
