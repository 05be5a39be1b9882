//! Checks the files in `deploy/`: this version of ferry must accept them, and they must agree with
//! each other.

use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
    time::Duration,
};

use ferry_policy::{Destination, Guards, NodeFile, Policy};
use serde_json::Value;
use tonic::Code;

/// Returns the block under `key: |` in a manifest's `ConfigMap`, without its indentation.
fn block(manifest: &str, key: &str) -> String {
    let path = crate::support::root().join("deploy").join(manifest);
    let text = fs::read_to_string(path).expect("the manifest ships with ferry");
    let head = format!("  {key}: |");
    let block = text
        .lines()
        .skip_while(|line| *line != head)
        .skip(1)
        .take_while(|line| line.is_empty() || line.starts_with("    "));
    block
        .flat_map(|line| [line.get(4..).unwrap_or(""), "\n"])
        .collect()
}

fn read(path: &str) -> String {
    let read = fs::read_to_string(crate::support::root().join(path));
    read.unwrap_or_else(|error| panic!("{path}: {error}"))
}

/// Returns the objects of this `kind` in a Kubernetes manifest.
fn objects(manifest: &str, kind: &str) -> Vec<Value> {
    let text = read(&format!("deploy/{manifest}"));
    let objects = text.split("\n---\n").map(|object| {
        let object = serde_yaml::from_str::<Value>(object);
        object.unwrap_or_else(|error| panic!("{manifest}: {error}"))
    });
    objects.filter(|object| object["kind"] == kind).collect()
}

/// Every file under `folder`.
fn files_below(folder: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(folder).expect("it is a folder of the checkout");
    let paths = entries.map(|entry| entry.expect("it can be listed").path());
    let files = paths.flat_map(|path| match path.is_dir() {
        true => files_below(&path),
        false => vec![path],
    });
    files.collect()
}

#[test]
fn the_container_build_context_holds_the_whole_workspace() {
    let home = tempfile::tempdir().expect("a folder");
    let ignored = read(".dockerignore");
    let copied = Command::new("cp")
        .args(["-RP", "--parents"])
        .args(ignored.lines().filter_map(|line| line.strip_prefix('!')))
        .arg(home.path())
        .current_dir(crate::support::root())
        .status();
    assert!(copied.expect("cp runs").success());
    let sources = ["src", "crates"].map(|folder| files_below(&home.path().join(folder)));
    for file in sources.concat() {
        assert!(file.exists(), "{}: a broken link", file.display());
        let text = fs::read_to_string(&file).unwrap_or_default();
        for rest in text.split("include_str!(\"").skip(1) {
            let included = file.with_file_name(rest.split('"').next().unwrap_or_default());
            assert!(included.exists(), "{}", included.display());
        }
    }
    let cargo = Command::new("cargo")
        .args(["metadata", "--locked", "--offline", "--format-version=1"])
        // Crates that only other platforms need were never downloaded.
        .args(["--filter-platform", "host-tuple"])
        .current_dir(home.path())
        .output()
        .expect("cargo runs this test");
    let told = String::from_utf8_lossy(&cargo.stderr);
    assert!(cargo.status.success(), "{told}");
}

#[test]
fn the_policy_of_the_kubernetes_sidecar_is_one_that_ferry_accepts() {
    let policy = Policy::load(
        &block("kubernetes-sidecar.yaml", "policy.yaml"),
        Path::new("policy.yaml"),
    )
    .unwrap_or_else(|faults| panic!("deploy/kubernetes-sidecar.yaml: {faults}"));
    assert!(
        !policy.upstream.is_embedded(),
        "a sidecar without a volume keeps no sessions itself"
    );
    assert_eq!(policy.methods.len(), 1);
}

#[test]
fn the_kubernetes_sidecar_finds_the_leader_as_the_policy_for_robustmq_does() {
    let sidecar = block("kubernetes-sidecar.yaml", "policy.yaml");
    let sidecar = Policy::load(&sidecar, Path::new("policy.yaml"));
    let robustmq = ferry_policy::Source::new(
        crate::support::root().join("policies/robustmq.yaml"),
        Default::default(),
    )
    .read();
    let [sidecar, robustmq] =
        [sidecar, robustmq].map(|policy| policy.unwrap_or_else(|faults| panic!("{faults}")));
    let protections = |policy: &Policy| {
        let described = ferry_policy::describe(policy);
        let is_one = |line: &&str| line.starts_with("broadcast") || line.starts_with("validate");
        described
            .lines()
            .filter(is_one)
            .map(String::from)
            .collect::<Vec<_>>()
    };
    assert_eq!(protections(&robustmq).len(), 2);
    assert_eq!(protections(&sidecar), protections(&robustmq));
    assert_eq!(sidecar.upstream.idempotent, robustmq.upstream.idempotent);
    assert!(sidecar.methods[0].plan.lift().is_some());
    let hint = |policy: &Policy| {
        policy
            .upstream
            .leader_hint
            .as_ref()
            .map(ToString::to_string)
    };
    assert!(hint(&robustmq).is_some());
    assert_eq!(hint(&sidecar), hint(&robustmq));
    // It follows only to members that are listed.
    assert!(
        matches!(sidecar.upstream.destination, Destination::Remote { endpoints, .. } if endpoints.len() == 3)
    );
}

#[test]
fn whoever_ships_in_front_of_nodes_sends_again_what_one_that_restarts_has_refused() {
    let sidecar = block("kubernetes-sidecar.yaml", "policy.yaml");
    let policies = [
        ("kubernetes-sidecar.yaml", sidecar),
        ("compose/policy.yaml", read("deploy/compose/policy.yaml")),
    ];
    for (name, text) in policies {
        let policy = Policy::load(&text, Path::new(name));
        let policy = policy.unwrap_or_else(|faults| panic!("{faults}"));
        for method in &policy.methods {
            let retry = method.on_error.retry.as_ref();
            assert!(
                retry.is_some_and(|retry| retry.on.contains(&Code::Unavailable)),
                "{name}: {retry:?}"
            );
            // Longer than nodes take to elect another leader.
            assert!(method.queue.max_wait >= Duration::from_secs(5), "{name}");
        }
    }
}

#[test]
fn the_network_policy_of_the_kubernetes_sidecar_closes_its_admin_port_and_no_other() {
    let policies = objects("kubernetes-sidecar.yaml", "NetworkPolicy");
    let rules = policies[0]["spec"]["ingress"].as_array().expect("a list");
    let to_all = rules.iter().filter(|rule| rule["from"].is_null());
    let open: Vec<_> = to_all
        .flat_map(|rule| rule["ports"].as_array().expect("a list"))
        .collect();
    let is_open = |protocol: &str, port: u64| {
        open.iter().any(|one| {
            // Without these keys, a rule means TCP, every port, and no range.
            let first = one["port"].as_u64().unwrap_or(1);
            let all = if one["port"].is_null() { 65_535 } else { first };
            let last = one["endPort"].as_u64().unwrap_or(all);
            one["protocol"].as_str().unwrap_or("TCP") == protocol && (first..=last).contains(&port)
        })
    };
    for port in 1..=65_535 {
        assert_eq!(is_open("TCP", port), port != 9901, "TCP {port}");
        assert!(is_open("UDP", port) && is_open("SCTP", port), "{port}");
    }
    // Ports are given as numbers, because not every network plugin knows the names of an
    // init container's ports.
    let mut named = rules.iter().flat_map(|rule| rule["ports"].as_array());
    assert!(named.all(|ports| ports.iter().all(|one| !one["port"].is_string())));
}

#[test]
fn the_application_can_be_called_where_the_network_plugin_knows_no_ranges_of_ports() {
    let pod = &objects("kubernetes-sidecar.yaml", "Deployment")[0]["spec"]["template"]["spec"];
    let called = pod["containers"][0]["ports"].as_array().expect("a list");
    let policies = objects("kubernetes-sidecar.yaml", "NetworkPolicy");
    let rules = policies[0]["spec"]["ingress"].as_array().expect("a list");
    let to_all = rules.iter().filter(|rule| rule["from"].is_null());
    let open = to_all.flat_map(|rule| rule["ports"].as_array().expect("a list"));
    let open: Vec<_> = open.filter(|one| one["endPort"].is_null()).collect();
    for port in called {
        let number = &port["containerPort"];
        assert!(open.iter().any(|one| one["port"] == *number), "{port}");
    }
}

#[test]
fn the_kubernetes_cluster_lets_the_sidecars_in_that_go_in_front_of_it() {
    let sidecar = &objects("kubernetes-sidecar.yaml", "Deployment")[0];
    let labels = &sidecar["spec"]["template"]["metadata"]["labels"];
    let policies = objects("kubernetes-cluster.yaml", "NetworkPolicy");
    let rules = policies[0]["spec"]["ingress"].as_array().expect("a list");
    let calls = rules.iter().find(|rule| rule["ports"][0]["port"] == "grpc");
    let callers = &calls.expect("calls are let in")["from"][0]["podSelector"]["matchLabels"];
    for (label, value) in callers.as_object().expect("some are") {
        assert_eq!(&labels[label], value, "{label}");
    }
}

#[test]
fn clients_of_the_kubernetes_cluster_see_each_node_and_not_one_address_for_all() {
    for service in objects("kubernetes-cluster.yaml", "Service") {
        let name = &service["metadata"]["name"];
        assert_eq!(service["spec"]["clusterIP"], "None", "{name}");
    }
}

#[test]
fn the_cluster_that_ships_is_three_nodes_that_name_each_other_and_a_policy_in_front() {
    let root = crate::support::root();
    let policy = ferry_policy::Source::new(root.join("policies/cluster.yaml"), Default::default())
        .read()
        .unwrap_or_else(|faults| panic!("{faults}"));
    let Destination::Remote { endpoints, .. } = policy.upstream.destination else {
        panic!("the sidecar keeps no sessions itself");
    };
    for number in 1..=3_u64 {
        let path = root.join(format!("deploy/cluster/node{number}.yaml"));
        let node = NodeFile::read(&path).unwrap_or_else(|faults| panic!("{faults}"));
        assert_eq!(node.node, number);
        assert_eq!(node.members.len(), 3);
        assert_eq!(node.members[&number], node.peer.to_string());
        let called = format!("http://{}", node.listen);
        assert!(
            endpoints.iter().any(|at| at.to_string() == called),
            "{called}"
        );
    }
}

#[test]
fn the_nodes_of_the_compose_file_are_where_it_puts_them_and_know_each_other() {
    let folder = crate::support::root().join("deploy");
    let compose = fs::read_to_string(folder.join("compose.yaml")).expect("it ships");
    for number in 1..=3_u64 {
        let path = folder.join(format!("compose/node{number}.yaml"));
        let node = NodeFile::read(&path).unwrap_or_else(|faults| panic!("{faults}"));
        assert_eq!((node.node, node.members.len()), (number, 3));
        let peer = node.peer.to_string();
        assert_eq!(node.members[&number].to_string(), peer);
        assert_eq!(node.data_dir, Path::new("/data/node"), "its volume");
        let (address, _) = peer.rsplit_once(':').expect("a port");
        let place = format!("ipv4_address: {address}}}");
        assert!(compose.contains(&place), "{place}");
        let probe = format!("--node, \"{peer}\"");
        assert!(compose.contains(&probe), "{probe}");
    }
    let policy =
        ferry_policy::Source::new(folder.join("compose/policy.yaml"), Default::default()).read();
    let policy = policy.unwrap_or_else(|faults| panic!("{faults}"));
    assert!(
        matches!(policy.upstream.destination, Destination::Remote { endpoints, .. } if endpoints.len() == 3)
    );
}

#[test]
fn the_load_of_the_compose_file_is_one_that_the_bench_takes() {
    let path = crate::support::root().join("deploy/compose.yaml");
    let compose = fs::read_to_string(path).expect("it ships");
    let begin = compose.find("      - bench\n").expect("it has a load");
    let words = compose[begin..].lines();
    let words: Vec<_> = words
        .map_while(|line| line.strip_prefix("      - "))
        .filter(|word| !word.starts_with("--host=") && !word.starts_with("--port="))
        .collect();
    // Nobody listens there. Flags that make no sense would be reported before that is noticed.
    let ran = Command::new(env!("CARGO_BIN_EXE_ferry"))
        .args(&words)
        .args(["--host=127.0.0.1", "--port=1"])
        .output()
        .expect("cargo built the binary");
    let told = String::from_utf8_lossy(&ran.stderr);
    assert_eq!(ran.status.code(), Some(1), "{words:?}: {told}");
    assert!(told.contains("127.0.0.1:1"), "{told}");
}

#[test]
fn each_pod_of_the_kubernetes_cluster_has_a_file_by_its_name_and_all_name_the_same_three() {
    let declaration = r#"- {name: FERRY_TRUSTED_NETWORK, value: "true"}"#;
    assert!(read("deploy/kubernetes-cluster.yaml").contains(declaration));
    let mut members = Vec::new();
    for pod in 0..3_u64 {
        let key = format!("ferry-{pod}.yaml");
        let text = block("kubernetes-cluster.yaml", &key);
        // The pods declare this by a variable, which a test cannot set for its own process.
        let text = text.replace("peer:\n", "peer:\n  trusted_network: true\n");
        let node = NodeFile::load(&text, Path::new(&key));
        let node = node.unwrap_or_else(|faults| panic!("{faults}"));
        assert_eq!(node.node, pod + 1, "pods count from 0 and nodes from 1");
        assert!(node.peer.ip().is_unspecified(), "a pod's address changes");
        let own = format!("ferry-{pod}.ferry-peers:{}", node.peer.port());
        assert_eq!(node.members[&node.node], own, "its name does not");
        members.push(node.members);
    }
    assert!(
        members
            .iter()
            .all(|one| *one == members[0] && one.len() == 3)
    );
}

#[test]
fn the_nodes_of_the_kubernetes_cluster_may_look_up_names_wherever_that_is_done() {
    let policies = objects("kubernetes-cluster.yaml", "NetworkPolicy");
    let rules = policies[0]["spec"]["egress"].as_array().expect("a list");
    let lookups = rules.iter().find(|rule| rule["ports"][0]["port"] == 53);
    assert!(lookups.expect("names are looked up")["to"].is_null());
}

#[test]
fn no_node_is_restarted_because_its_peers_are_away() {
    let manifest = read("deploy/kubernetes-cluster.yaml");
    for probe in ["startupProbe:", "livenessProbe:"] {
        let (_, asked) = manifest.split_once(probe).expect("it has that probe");
        let asked = asked.lines().find(|line| line.contains("httpGet"));
        assert!(
            asked.is_some_and(|at| at.contains("/live")),
            "{probe} {asked:?}"
        );
    }
}

#[test]
fn no_pod_leaves_its_services_because_its_sidecars_upstream_is_away() {
    let pod = &objects("kubernetes-sidecar.yaml", "Deployment")[0]["spec"]["template"]["spec"];
    let sidecar = &pod["initContainers"][0];
    let asked = |probe: &str| sidecar[probe]["httpGet"]["path"].as_str();
    // A sidecar's readiness counts towards its pod's, as any container's does.
    for probe in ["startupProbe", "readinessProbe", "livenessProbe"] {
        assert_ne!(asked(probe), Some("/ready"), "{probe}");
    }
}

#[test]
fn istios_proxy_starts_before_the_kubernetes_sidecar_whose_probes_it_answers() {
    let pod = &objects("kubernetes-sidecar.yaml", "Deployment")[0]["spec"]["template"];
    let annotations = &pod["metadata"]["annotations"];
    assert_eq!(annotations["sidecar.istio.io/nativeSidecar"], "true");
}

#[test]
fn the_policy_that_observes_is_the_one_for_robustmq_once_its_mode_is_changed() {
    let [observe, robustmq] = ["observe", "robustmq"].map(|name| {
        let text = read(&format!("policies/{name}.yaml"));
        text[text.find("\nversion: 2\n").expect("it has one")..].to_owned()
    });
    let observe = observe
        .replace("# limited:", "limited:")
        .replace("#   - {", "  - {");
    assert_eq!(observe.replace("mode: observe", "mode: enforce"), robustmq);
}

/// Returns the lines of a systemd unit's section. `name` includes the brackets.
fn section<'a>(unit: &'a str, name: &str) -> Vec<&'a str> {
    let lines = unit.lines().skip_while(|line| *line != name).skip(1);
    lines.take_while(|line| !line.starts_with('[')).collect()
}

/// Returns the values of `key` in a systemd unit's `[Service]` section.
fn values<'a>(unit: &'a str, key: &str) -> Vec<&'a str> {
    let lines = section(unit, "[Service]").into_iter();
    let pairs = lines.filter_map(|line| line.split_once('='));
    let values = pairs.filter(|(name, _)| *name == key);
    values.map(|(_, value)| value).collect()
}

#[test]
fn a_sidecar_and_a_node_on_one_machine_share_no_directory_that_either_writes() {
    let (sidecar, node) = (
        read("deploy/ferry.service"),
        read("deploy/ferry-node.service"),
    );
    // If both units had the same directory, systemd would give it to the one that started
    // last, and remove the RuntimeDirectory when either stops.
    for key in ["StateDirectory", "RuntimeDirectory", "WorkingDirectory"] {
        let (of_sidecar, of_node) = (values(&sidecar, key), values(&node, key));
        assert_eq!((of_sidecar.len(), of_node.len()), (1, 1), "{key}");
        assert_ne!(of_sidecar, of_node, "{key}");
    }
}

#[test]
fn the_sidecars_unit_checks_its_policy_and_reloads_it() {
    let unit = read("deploy/ferry.service");
    let reload = values(&unit, "ExecReload");
    assert!(reload[0].contains("/usr/bin/ferry check /etc/ferry/policy.yaml"));
    assert_eq!(reload.last(), Some(&"/bin/kill -HUP $MAINPID"));
}

#[test]
fn systemd_waits_until_ferry_listens_however_long_its_log_is() {
    for unit in ["deploy/ferry.service", "deploy/ferry-node.service"].map(read) {
        assert_eq!(values(&unit, "Type"), ["notify"]);
        assert_eq!(values(&unit, "TimeoutStartSec"), ["infinity"]);
        assert!(values(&unit, "RestrictAddressFamilies")[0].contains("AF_UNIX"));
    }
}

#[test]
fn systemd_never_gives_up_starting_ferry() {
    for unit in ["deploy/ferry.service", "deploy/ferry-node.service"] {
        let unit = read(unit);
        // systemd knows this key in no other section.
        let bound = section(&unit, "[Unit]");
        assert!(bound.contains(&"StartLimitIntervalSec=0"), "{unit}");
    }
}

#[test]
fn systemd_shows_ferry_what_the_alert_for_restarts_is_counted_from() {
    // `process_start_time_seconds` counts from the machine's start, which is in /proc/stat. Where
    // that is hidden, it is always 0.
    assert!(read("deploy/prometheus/alerts.yml").contains("changes(process_start_time_seconds"));
    for unit in ["deploy/ferry.service", "deploy/ferry-node.service"] {
        assert!(
            !values(&read(unit), "ProcSubset").contains(&"pid"),
            "{unit}"
        );
    }
}

#[test]
fn a_socket_that_systemd_keeps_is_begun_while_ferry_is_stopped_and_outlives_it() {
    let (socket, service) = (read("deploy/ferry.socket"), read("deploy/ferry.service"));
    let guide = read("docs/deployment.md");
    for text in [&socket, &guide] {
        let (before, _) = text
            .split_once("systemctl enable --now ferry.socket")
            .expect("it says how");
        // systemd refuses to start a socket whose service is running.
        assert!(
            before.trim_end().ends_with("systemctl stop ferry;"),
            "{before}"
        );
    }
    let runtime = section(&service, "[Service]").into_iter();
    let runtime = runtime.filter_map(|line| line.strip_prefix("RuntimeDirectory="));
    let removed: Vec<_> = runtime.map(|name| Path::new("/run").join(name)).collect();
    let lines = section(&socket, "[Socket]").into_iter();
    let places =
        lines.filter_map(|line| line.trim_start_matches('#').strip_prefix("ListenStream="));
    let paths: Vec<_> = places.filter(|place| place.starts_with('/')).collect();
    assert!(!paths.is_empty(), "it shows a Unix socket's place");
    for path in paths {
        assert!(
            !removed.iter().any(|gone| Path::new(path).starts_with(gone)),
            "{path}"
        );
    }
}

#[test]
fn prometheus_scrapes_the_kubernetes_pods_as_the_job_that_the_alerts_ask_for() {
    let config: Value =
        serde_yaml::from_str(&read("deploy/prometheus/kubernetes.yml")).expect("YAML");
    let job = &config["scrape_configs"][0];
    let asked = format!("up{{job={}}}", job["job_name"]);
    assert!(
        read("deploy/prometheus/alerts.yml").contains(&asked),
        "{asked}"
    );
    let rules = job["relabel_configs"].as_array().expect("a list");
    let kept = rules.iter().find(|rule| rule["action"] == "keep");
    let kept = kept.expect("not every pod is ferry's")["regex"]
        .as_str()
        .expect("text");
    let pods = [
        ("kubernetes-sidecar.yaml", "Deployment", "initContainers"),
        ("kubernetes-cluster.yaml", "StatefulSet", "containers"),
    ];
    for (manifest, kind, containers) in pods {
        let containers = &objects(manifest, kind)[0]["spec"]["template"]["spec"][containers];
        let containers = containers.as_array().expect("a list").iter();
        let mut ports = containers.flat_map(|container| {
            let ports = container["ports"].as_array().into_iter().flatten();
            ports.map(|port| format!("{};{}", container["name"], port["name"]).replace('"', ""))
        });
        assert!(ports.any(|port| port == kept), "{manifest}: {kept}");
    }
}

/// Converts a container's memory limit, in the notation of Kubernetes or Compose, to bytes.
fn memory(limit: &str) -> usize {
    let digits = limit.trim_end_matches(|unit: char| unit.is_alphabetic());
    let unit = match &limit[digits.len()..] {
        "Mi" | "m" => 20,
        "Gi" | "g" => 30,
        other => panic!("{limit}: {other}"),
    };
    digits.parse::<usize>().expect("a number") << unit
}

#[test]
fn the_guards_that_ship_let_clients_hold_no_more_than_their_container_has_room_for() {
    let limit = |manifest, kind, containers| {
        let object = &objects(manifest, kind)[0];
        let limits = &object["spec"]["template"]["spec"][containers][0]["resources"]["limits"];
        memory(limits["memory"].as_str().expect("it has a limit"))
    };
    let compose = read("deploy/compose.yaml");
    let in_compose = |service: &str| {
        let (_, lines) = compose.split_once(service).expect("it is there");
        let (_, limit) = lines.split_once("mem_limit: ").expect("it has a limit");
        memory(limit.lines().next().unwrap_or_default())
    };
    let sidecar = block("kubernetes-sidecar.yaml", "policy.yaml");
    let sidecar = Policy::load(&sidecar, Path::new("policy.yaml"));
    let sidecar = sidecar.unwrap_or_else(|faults| panic!("{faults}"));
    let proxy = ferry_policy::Source::new(
        crate::support::root().join("deploy/compose/policy.yaml"),
        Default::default(),
    )
    .read();
    let proxy = proxy.unwrap_or_else(|faults| panic!("{faults}"));
    // What may wait in the queues, and as much again in flight.
    let held = |policy: &Policy| {
        let queues = policy.methods.iter().map(|method| method.queue.max_bytes);
        2 * queues.sum::<usize>()
    };
    for (guards, held, limit) in [
        (
            &sidecar.guards,
            held(&sidecar),
            limit("kubernetes-sidecar.yaml", "Deployment", "initContainers"),
        ),
        (&proxy.guards, held(&proxy), in_compose("\n  proxy:")),
        // Nodes have the default guards.
        (&Guards::default(), 0, in_compose("\nx-node:")),
        (
            &Guards::default(),
            0,
            limit("kubernetes-cluster.yaml", "StatefulSet", "containers"),
        ),
    ] {
        // Incomplete messages take nearly twice their own size, as `make bench NAME=guards` shows.
        let most = held + 2 * guards.max_unfinished_bytes;
        assert!(most <= limit * 3 / 4, "{most} of {limit} bytes");
    }
}

/// Parses the whole seconds that follow `key`, if the line begins with that key.
fn seconds(line: &str, key: &str) -> Option<u64> {
    let value = line.trim().strip_prefix(key)?.trim();
    value.trim_end_matches('s').parse().ok()
}

#[test]
fn whoever_stops_ferry_waits_for_longer_than_its_drain() {
    let drain = "const DRAIN_TIMEOUT: Duration = Duration::from_secs(";
    let proxy = read("src/cli/proxy.rs");
    let (_, drain) = proxy.split_once(drain).expect("the drain has a bound");
    let drain: u64 = drain[..drain.find(')').expect("Rust")]
        .parse()
        .expect("a number");
    let keys = [
        "TimeoutStopSec=",
        "stop_grace_period:",
        "terminationGracePeriodSeconds:",
    ];
    let mut found = 0;
    for path in files_below(&crate::support::root().join("deploy")) {
        let Ok(text) = fs::read_to_string(&path) else {
            continue; // not a text file
        };
        let waits = text
            .lines()
            .flat_map(|line| keys.map(|key| seconds(line, key)));
        for waits in waits.flatten() {
            found += 1;
            assert!(waits > drain, "{}: {waits} s", path.display());
        }
    }
    assert!(found >= 5, "of the units, compose and Kubernetes, {found}");
}
