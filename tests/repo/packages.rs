//! Checks that images, manifests, units and packages match the server's ports, paths, settings and timeouts.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{BufRead, BufReader, Write};
use std::net::TcpListener;
use std::path::Path;

use serde_json::Value;

use crate::tools::{output_text, port, ports, seconds, tool, variable};
use crate::{files, read, root, settings, yaml};

/// Returns the default shutdown timeout in seconds.
fn shutdown_seconds() -> u64 {
    let config: toml::Table = toml::from_str(&read("config/quorate.toml")).unwrap();
    seconds(config["node"]["shutdown_timeout"].as_str().unwrap())
}

/// Returns the Redis port that the sample configuration suggests. The listener is off by default.
fn redis_port() -> u16 {
    let sample = read("config/quorate.toml");
    port(sample.lines().find_map(|line| line.strip_prefix("#redis_listen = ")).unwrap().trim_matches('"'))
}

/// Returns the client, admin, peer and Redis ports.
fn all_ports() -> [u16; 4] {
    let [client, admin, peer] = ports();
    [client, admin, peer, redis_port()]
}

/// Returns the ports that a configuration file's `[node]` table listens on, in the order of [`all_ports`].
fn listen_ports(node: &toml::Value) -> [u16; 4] {
    ["client_listen", "admin_listen", "peer_listen", "redis_listen"].map(|key| port(node[key].as_str().unwrap()))
}

/// Returns the paths of the secret, the tokens and the TLS files in a configuration.
fn credential_files(config: &toml::Table) -> [&str; 5] {
    let (access, tls) = (&config["node"]["access"], &config["node"]["tls"]);
    [&config["cluster"]["secret_file"], &access["tokens_file"], &tls["ca_file"], &tls["cert_file"], &tls["key_file"]]
        .map(|path| path.as_str().unwrap())
}

/// Asserts that the admin listener serves `path` without a token.
fn assert_health_route(path: &str) {
    let document: Value = serde_json::from_slice(&quorate::server::http::openapi::admin()).unwrap();
    let (route, query) = path.split_once('?').unwrap_or((path, ""));
    let operation = &document["paths"][route]["get"];
    // Probes ignore unknown parameters, so a misspelled one would go unnoticed.
    for (name, _) in query.split('&').filter_map(|pair| pair.split_once('=')) {
        assert!(operation["parameters"].to_string().contains(name), "{route} has no parameter {name}");
    }
    assert!(operation.is_object() && operation["security"].is_null(), "{path} is not answered without a token");
}

/// Asserts that every `QUORATE_*__*` variable in `text` maps to a setting.
fn assert_variables_exist(text: &str, place: &str) {
    let known: BTreeSet<String> = settings(&read("config/quorate.toml")).iter().map(|key| variable(key)).collect();
    let words = text.split(|c: char| !(c.is_ascii_uppercase() || c == '_'));
    for word in words.filter(|word| word.starts_with("QUORATE_") && word.contains("__")) {
        assert!(known.contains(word) || word == "QUORATE_CLUSTER__SECRET", "{place}: {word} sets nothing");
    }
}

fn assert_settings_exist(file: &str) {
    let documented = settings(&read("config/quorate.toml"));
    let text = read(file);
    toml::from_str::<toml::Table>(&text).unwrap_or_else(|error| panic!("{file}: {error}"));
    for key in settings(&text) {
        assert!(documented.contains(&key), "{file}: there is no setting {key}");
    }
}

#[test]
fn manifests_are_valid_yaml() {
    let mut read_in = 0;
    for dir in ["config", "packaging"] {
        for file in [files(dir, ".yaml"), files(dir, ".yml")].concat() {
            assert!(yaml::documents(&read(&file)).iter().all(Value::is_object), "{file}");
            read_in += 1;
        }
    }
    assert!(read_in >= 10, "{read_in}");
}

#[test]
fn sample_configurations_and_the_deploy_guide_have_every_listener() {
    let listeners = |file: &str| -> Vec<String> {
        settings(&read(file)).into_iter().filter(|key| key.ends_with("_listen")).collect()
    };
    let all = listeners("config/quorate.toml");
    assert_eq!(all.len(), all_ports().len(), "add the new listener to all_ports and to every package: {all:?}");
    for file in [files("config", ".toml"), files("packaging", ".toml")].concat() {
        assert_eq!(listeners(&file), all, "{file}");
    }
    let guide = read("docs/guides/deploy.md");
    for port in all_ports() {
        assert!(guide.contains(&format!("_listen = \"0.0.0.0:{port}\"")), "the deploy guide omits port {port}");
    }
    assert!(read("docs/guides/security.md").contains("`node.redis_listen`"), "the security guide omits Redis");
}

#[test]
fn image_and_debian_package_leave_the_redis_listener_off() {
    for file in ["config/quorate.toml", "packaging/debian/quorate.toml"] {
        let config: toml::Table = toml::from_str(&read(file)).unwrap();
        assert!(config["node"].get("redis_listen").is_none(), "{file}");
    }
    let dockerfile = read("Dockerfile");
    let mut instructions = dockerfile.lines().filter(|line| !line.starts_with('#'));
    assert_eq!(instructions.find(|line| line.to_lowercase().contains("redis")), None);
}

// -- Containers --------------------------------------------------------------------------------------------------------

#[test]
fn dockerfile_exposes_and_probes_the_server_ports() {
    let dockerfile = read("Dockerfile");
    let ports = all_ports();
    let exposed = dockerfile.lines().find_map(|line| line.strip_prefix("EXPOSE ")).unwrap();
    assert_eq!(exposed, ports.map(|port| port.to_string()).join(" "));
    let check = dockerfile.split_once("HEALTHCHECK").unwrap().1;
    let target = check.split_once("http://127.0.0.1:").unwrap().1;
    let (port, path) = target.split('"').next().unwrap().split_once('/').unwrap();
    assert_eq!(port, ports[1].to_string());
    assert_health_route(&format!("/{path}"));
    assert_variables_exist(&dockerfile, "Dockerfile");
    let user = dockerfile.lines().position(|line| line.starts_with("USER ")).unwrap();
    let entry = dockerfile.lines().position(|line| line.starts_with("ENTRYPOINT ")).unwrap();
    assert!(user < entry, "the image must not run as root");
}

/// Answers one HTTP request on loopback, and returns the URL for it.
fn serve_one_request() -> String {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://{}/", listener.local_addr().unwrap());
    std::thread::spawn(move || {
        let (mut stream, _) = listener.accept().unwrap();
        BufReader::new(&stream).lines().map(Result::unwrap).find(String::is_empty).unwrap();
        stream.write_all(b"HTTP/1.1 204 No Content\r\n\r\n").unwrap();
    });
    url
}

/// Docker can pass the host's proxy variables to every container.
#[test]
fn health_checks_bypass_proxies() {
    for file in ["Dockerfile", "config/compose.yaml"] {
        let text = read(file).replace("/run/secrets/ca.crt", "/dev/null");
        // The image has a JSON array, and the Compose file has a shell command.
        let text = text.replace(['"', '\'', ',', '[', ']'], "");
        let (_, rest) = text.split_once("CMD curl ").or_else(|| text.split_once("test: curl ")).unwrap();
        let mut options: Vec<String> = rest.lines().next().unwrap().split(' ').map(str::to_owned).collect();
        *options.last_mut().unwrap() = serve_one_request();
        // curl fails on the unknown scheme if it uses the proxy.
        let mut command = vec!["no_proxy=", "NO_PROXY=", "http_proxy=unknown://127.0.0.1", "curl"];
        command.extend(options.iter().map(String::as_str));
        let output = tool("env", &command, &root()).unwrap();
        assert!(output.status.success(), "{file}: {output:?}");
    }
}

#[test]
fn compose_file_describes_a_three_node_cluster() {
    let compose = yaml::document(&read("config/compose.yaml"));
    let services = compose["services"].as_object().unwrap();
    let nodes: Vec<_> = services.iter().filter(|(_, service)| service["image"] == "quorate:local").collect();
    assert_eq!(nodes.len(), 3);
    // Only one service may build the image, because concurrent builds overwrite each other. The others must not pull it
    // from a registry.
    assert_eq!(nodes.iter().filter(|(_, node)| node["build"].is_object()).count(), 1, "one builds the image for all");
    assert!(nodes.iter().all(|(_, node)| node["pull_policy"] == "never"));
    let [client, admin, peer, redis] = all_ports();
    let mut given = BTreeSet::new();
    let mut zones = BTreeSet::new();
    for (name, node) in &nodes {
        assert_eq!(node["hostname"], name.as_str());
        let mut targets = Vec::new();
        for published in node["ports"].as_array().unwrap() {
            let published = published.as_str().unwrap();
            assert!(published.starts_with("127.0.0.1:"), "{name}: {published} is open to everybody");
            let (outside, _) = published.rsplit_once(':').unwrap();
            assert!(given.insert(outside.to_owned()), "{name}: {outside} twice");
            targets.push(port(published));
        }
        assert_eq!(targets, [client, admin, redis], "{name}");
        let volumes: Vec<&str> =
            node["volumes"].as_array().unwrap().iter().map(|item| item.as_str().unwrap()).collect();
        let data = volumes.iter().find_map(|volume| volume.strip_suffix(":/var/lib/quorate")).unwrap();
        assert!(compose["volumes"].as_object().unwrap().contains_key(data), "{data} is not declared");
        let file = volumes.iter().find_map(|volume| volume.strip_suffix(":/etc/quorate/quorate.toml:ro")).unwrap();
        let config: toml::Table = toml::from_str(&read(&format!("config/{file}"))).unwrap();
        let node_config = &config["node"];
        assert_eq!(listen_ports(node_config), all_ports(), "{file}");
        let (directory, _) = node_config["membership"]["file"].as_str().unwrap().rsplit_once('/').unwrap();
        assert!(volumes.contains(&format!("{name}-membership:{directory}").as_str()), "the file must outlast the data");
        assert!(read("Dockerfile").contains(directory), "the image's user must own {directory}");
        assert_eq!(node_config["advertise"].as_str(), Some(format!("{name}:{peer}").as_str()));
        let seeds: Vec<_> =
            node_config["seeds"].as_array().unwrap().iter().map(|seed| seed.as_str().unwrap()).collect();
        let all: Vec<String> = nodes.iter().map(|(name, _)| format!("{name}:{peer}")).collect();
        assert_eq!(seeds, all, "{name} has other seeds");
        assert!(zones.insert(node_config["zone"].as_str().unwrap().to_owned()), "{name}: a zone twice");
        for secret in credential_files(&config) {
            let secret = secret.strip_prefix("/run/secrets/").unwrap();
            assert!(node["secrets"].as_array().unwrap().contains(&secret.into()), "{name} is not given {secret}");
            assert!(compose["secrets"].as_object().unwrap().contains_key(secret), "{secret} is not declared");
        }
        let target = node["healthcheck"]["test"].as_str().unwrap().rsplit_once(' ').unwrap().1;
        assert_health_route(target.strip_prefix(&format!("https://127.0.0.1:{admin}")).unwrap());
        assert!(seconds(node["stop_grace_period"].as_str().unwrap()) > shutdown_seconds());
    }
    let scraped = yaml::document(&read("config/prometheus/prometheus.yml"));
    let job = &scraped["scrape_configs"][0];
    let targets: Vec<String> = nodes.iter().map(|(name, _)| format!("{name}:{admin}")).collect();
    assert_eq!(job["static_configs"][0]["targets"], serde_json::json!(targets));
    assert_eq!(job["job_name"], "quorate");
    assert_eq!(job["authorization"]["credentials_file"], "/run/secrets/monitor.token");
    assert_eq!(services["prometheus"]["secrets"], serde_json::json!(["ca.crt", "monitor.token"]));
    for rules in scraped["rule_files"].as_array().unwrap() {
        assert!(root().join("config/prometheus").join(rules.as_str().unwrap()).is_file(), "{rules}");
    }
}

#[test]
fn compose_mounts_exist_and_monitoring_is_optional() {
    let compose = yaml::document(&read("config/compose.yaml"));
    for (name, service) in compose["services"].as_object().unwrap() {
        for volume in service["volumes"].as_array().unwrap() {
            let from = volume.as_str().unwrap().split(':').next().unwrap();
            let declared = compose["volumes"].as_object().unwrap().contains_key(from);
            assert!(declared || root().join("config").join(from).exists(), "{name}: {from} is not there");
        }
        let image = service["image"].as_str().unwrap();
        assert!(!image.ends_with(":latest") && image.contains(':'), "{name}: {image} is not pinned to a version");
        let watches = !image.starts_with("quorate");
        assert_eq!(watches, service["profiles"] == serde_json::json!(["metrics"]), "{name}");
    }
}

// -- Kubernetes --------------------------------------------------------------------------------------------------------

/// Returns every object of the servers' kustomize base, keyed by `Kind/name`.
fn objects() -> BTreeMap<String, Value> {
    objects_in("packaging/kubernetes")
}

fn objects_in(base: &str) -> BTreeMap<String, Value> {
    let kustomization = yaml::document(&read(&format!("{base}/kustomization.yaml")));
    let listed: Vec<&str> =
        kustomization["resources"].as_array().unwrap().iter().map(|item| item.as_str().unwrap()).collect();
    let actual = files(base, ".yaml");
    assert_eq!(listed.len() + 1, actual.len(), "a file that is not in the kustomization, or the other way round");
    let mut found = BTreeMap::new();
    for file in listed {
        for object in yaml::documents(&read(&format!("{base}/{file}"))) {
            let name = format!("{}/{}", object["kind"].as_str().unwrap(), object["metadata"]["name"].as_str().unwrap());
            assert!(found.insert(name.clone(), object).is_none(), "{name} twice");
        }
    }
    found
}

#[test]
fn pods_discover_each_other_before_they_are_ready() {
    let objects = objects();
    let set = &objects["StatefulSet/quorate"]["spec"];
    let [client, admin, peer, redis] = all_ports();
    let service = set["serviceName"].as_str().unwrap();
    let peers = &objects[&format!("Service/{service}")]["spec"];
    assert_eq!(peers["clusterIP"], "None");
    assert_eq!(peers["publishNotReadyAddresses"], true);
    assert_eq!(set["podManagementPolicy"], "Parallel", "bootstrap needs all pods running at once");
    let pod = &set["template"]["spec"];
    let node = &pod["containers"][0];
    let named: BTreeMap<&str, u64> = node["ports"]
        .as_array()
        .unwrap()
        .iter()
        .map(|port| (port["name"].as_str().unwrap(), port["containerPort"].as_u64().unwrap()))
        .collect();
    let expected = [("client", client), ("admin", admin), ("peer", peer), ("redis", redis)];
    assert_eq!(named, BTreeMap::from(expected.map(|(name, port)| (name, u64::from(port)))));
    for (name, object) in objects.iter().filter(|(name, _)| name.starts_with("Service/")) {
        for port in object["spec"]["ports"].as_array().unwrap() {
            let target = port["targetPort"].as_str().unwrap();
            assert_eq!(port["port"].as_u64(), named.get(target).copied(), "{name}: {target}");
        }
    }
    let environment: BTreeMap<&str, &str> = node["env"]
        .as_array()
        .unwrap()
        .iter()
        .map(|entry| (entry["name"].as_str().unwrap(), entry["value"].as_str().unwrap_or_default()))
        .collect();
    assert_variables_exist(&environment.keys().copied().collect::<Vec<_>>().join(" "), "statefulset.yaml");
    let replicas = set["replicas"].as_u64().unwrap();
    let address = |pod: &str| format!("{pod}.{service}:{peer}");
    assert_eq!(environment["QUORATE_NODE__ADVERTISE"], address("$(POD_NAME)"));
    assert_eq!(environment["QUORATE_NODE__SEEDS"], format!("{service}:{peer}"), "the seed must resolve to every pod");
    assert_eq!(environment["QUORATE_NODE__BOOTSTRAP_EXPECT"], replicas.to_string());
    let source = &entry(&node["env"], "QUORATE_NODE__MEMBERSHIP__CLUSTER_EXISTS")["valueFrom"]["configMapKeyRef"];
    let [map, key] = ["name", "key"].map(|field| source[field].as_str().unwrap());
    assert_eq!(source["optional"], true, "the first start has no such map");
    assert!(read("docs/guides/packaging.md").contains(&format!("create configmap {map} --from-literal={key}=true")));
    // Kubernetes expands $(POD_NAME) only in entries after its definition.
    let order: Vec<&str> =
        node["env"].as_array().unwrap().iter().map(|entry| entry["name"].as_str().unwrap()).collect();
    assert_eq!(order[0], "POD_NAME");
    assert_eq!(pod["enableServiceLinks"], false, "a service called quorate would set QUORATE_PORT");
}

#[test]
fn redis_port_is_reachable_exactly_where_the_client_port_is() {
    let objects = objects();
    let rules = objects["NetworkPolicy/quorate"]["spec"]["ingress"].as_array().unwrap();
    let services = objects.iter().filter(|(name, _)| name.starts_with("Service/"));
    let lists = services.map(|(_, service)| (&service["spec"], "targetPort"));
    let mut with_redis = 0;
    for (list, field) in lists.chain(rules.iter().map(|rule| (rule, "port"))) {
        // A policy rule without ports would open all of them, and a number would bypass the comparison of names.
        let names: Vec<&str> =
            list["ports"].as_array().unwrap().iter().map(|port| port[field].as_str().unwrap()).collect();
        assert_eq!(names.contains(&"redis"), names.contains(&"client"), "{list}");
        with_redis += usize::from(names.contains(&"redis"));
    }
    assert_eq!(with_redis, 4, "two services and two policy rules");
}

#[test]
fn pod_probes_mounts_and_grace_period_match_the_server() {
    let objects = objects();
    let pod = &objects["StatefulSet/quorate"]["spec"]["template"]["spec"];
    let node = &pod["containers"][0];
    for (probe, path) in
        [("startupProbe", "/livez"), ("livenessProbe", "/livez"), ("readinessProbe", "/readyz?strict=true")]
    {
        let target = &node[probe]["httpGet"];
        assert_eq!((&target["path"], &target["port"]), (&path.into(), &"admin".into()), "{probe}");
        assert_eq!(target["scheme"], "HTTPS");
        assert_health_route(path);
    }
    let file = "packaging/kubernetes/quorate.toml";
    assert_settings_exist(file);
    let config: toml::Table = toml::from_str(&read(file)).unwrap();
    let stop = seconds(config["node"]["shutdown_timeout"].as_str().unwrap());
    let command = node["lifecycle"]["preStop"]["exec"]["command"].as_array().unwrap();
    let pause: u64 = command[1].as_str().unwrap().parse().unwrap();
    assert!(pod["terminationGracePeriodSeconds"].as_u64().unwrap() > pause + stop);
    assert_eq!(objects["PodDisruptionBudget/quorate"]["spec"]["maxUnavailable"], 1);
    assert_eq!(listen_ports(&config["node"]), all_ports());

    let mounts: BTreeMap<&str, &str> = node["volumeMounts"]
        .as_array()
        .unwrap()
        .iter()
        .map(|mount| (mount["name"].as_str().unwrap(), mount["mountPath"].as_str().unwrap()))
        .collect();
    assert_eq!(config["node"]["data_dir"].as_str(), Some(mounts["data"]));
    let guide = read("docs/guides/packaging.md");
    let (in_secret, _) = guide.split_once("--from-file=credentials/{").unwrap().1.split_once('}').unwrap();
    for secret in credential_files(&config) {
        let key = secret.strip_prefix(mounts["secrets"]).unwrap().trim_start_matches('/');
        assert!(in_secret.split(',').any(|file| file == key), "{key}");
    }
    assert!(node["args"].as_array().unwrap().contains(&format!("{}/quorate.toml", mounts["config"]).into()));
    assert!(!objects.keys().any(|name| name.starts_with("Secret/")), "the manifests must not ship a secret");
}

#[test]
fn pod_requests_its_memory_budget_and_reserves_space_for_compaction() {
    let set = &objects()["StatefulSet/quorate"]["spec"];
    let resources = &set["template"]["spec"]["containers"][0]["resources"];
    let config: toml::Table = toml::from_str(&read("packaging/kubernetes/quorate.toml")).unwrap();
    let gib = |text: Option<&str>| text.unwrap().split_once("Gi").unwrap().0.parse::<u64>().unwrap();
    let request = gib(resources["requests"]["memory"].as_str());
    assert!(request > gib(config["node"]["memory"].as_str()), "request bodies come on top of the budget");
    assert!(request <= gib(resources["limits"]["memory"].as_str()));
    let reserve = gib(config["node"]["disk_reserve"].as_str());
    assert!(read("docs/guides/disks.md").contains(&format!("Keep the reserve at {reserve} GiB")));
    assert!(2 * reserve < gib(set["volumeClaimTemplates"][0]["spec"]["resources"]["requests"]["storage"].as_str()));
}

#[test]
fn pods_are_unprivileged_and_run_as_the_image_user() {
    let objects = objects();
    let pod = &objects["StatefulSet/quorate"]["spec"]["template"]["spec"];
    let all = &pod["securityContext"];
    let own = &pod["containers"][0]["securityContext"];
    assert_eq!((&all["runAsNonRoot"], &own["allowPrivilegeEscalation"]), (&true.into(), &false.into()));
    assert_eq!((&own["readOnlyRootFilesystem"], &own["capabilities"]["drop"][0]), (&true.into(), &"ALL".into()));
    let user = format!("--uid {}", all["runAsUser"]);
    assert!(read("Dockerfile").contains(&user), "the image has no user {user}");
    let apart = &pod["affinity"]["podAntiAffinity"]["requiredDuringSchedulingIgnoredDuringExecution"][0];
    assert_eq!(apart["topologyKey"], "kubernetes.io/hostname");
}

#[test]
fn kubectl_accepts_the_kustomizations() {
    for directory in ["packaging/kubernetes", "packaging/kubernetes-backup", "packaging/kubernetes-archive", FLEET] {
        let Some(output) = tool("kubectl", &["kustomize", directory], &root()) else { return };
        let text = output_text(&output);
        assert!(output.status.success(), "{text}");
    }
}

#[test]
fn backup_job_and_follower_reach_the_pods_as_clients_of_the_same_version() {
    let job = yaml::document(&read("packaging/kubernetes-backup/cronjob.yaml"));
    check_client_pod(&job["spec"]["jobTemplate"]["spec"]["template"], "kubernetes-backup");
    let follower = yaml::document(&read("packaging/kubernetes-archive/deployment.yaml"));
    check_client_pod(&follower["spec"]["template"], "kubernetes-archive");
}

fn check_client_pod(pod: &serde_json::Value, directory: &str) {
    assert_eq!(pod["metadata"]["labels"]["quorate-client"], "true");
    assert_ne!(pod["metadata"]["labels"]["app.kubernetes.io/component"], "node");
    let endpoints = pod["spec"]["containers"][0]["env"][0]["value"].as_str().unwrap();
    let [client, ..] = all_ports();
    let set = yaml::document(&read("packaging/kubernetes/statefulset.yaml"));
    let service = set["spec"]["serviceName"].as_str().unwrap();
    assert_eq!(endpoints, [0, 1, 2].map(|pod| format!("quorate-{pod}.{service}:{client}")).join(","));
    let images = yaml::document(&read(&format!("packaging/{directory}/kustomization.yaml")))["images"].clone();
    assert_eq!(images[0]["newTag"], env!("CARGO_PKG_VERSION"));
}

#[test]
fn selectors_match_node_and_client_labels() {
    // Labels that kustomize adds to selectors also reach the network policy's client selector and would block clients.
    let kustomization = yaml::document(&read("packaging/kubernetes/kustomization.yaml"));
    assert!(kustomization["commonLabels"].is_null());
    for labels in kustomization["labels"].as_array().unwrap() {
        assert!(labels["includeSelectors"].is_null(), "{labels}");
    }
    let objects = objects();
    let node = &objects["StatefulSet/quorate"]["spec"]["template"]["metadata"]["labels"];
    assert_eq!(node.as_object().unwrap().len(), 2, "{node}");
    let pod = "/spec/template/spec";
    let apart =
        format!("{pod}/affinity/podAntiAffinity/requiredDuringSchedulingIgnoredDuringExecution/0/labelSelector");
    let spread = format!("{pod}/topologySpreadConstraints/0/labelSelector");
    for (object, selector) in [
        ("StatefulSet/quorate", "/spec/selector"),
        ("StatefulSet/quorate", apart.as_str()),
        ("StatefulSet/quorate", spread.as_str()),
        ("PodDisruptionBudget/quorate", "/spec/selector"),
        ("NetworkPolicy/quorate", "/spec/podSelector"),
        ("NetworkPolicy/quorate", "/spec/ingress/0/from/0/podSelector"),
    ] {
        let selector = objects[object].pointer(selector).unwrap_or_else(|| panic!("{object} has no {selector}"));
        assert_eq!(&selector["matchLabels"], node, "{object}");
    }
    for service in ["Service/quorate", "Service/quorate-peers"] {
        assert_eq!(&objects[service]["spec"]["selector"], node, "{service}");
    }
    let clients = &objects["NetworkPolicy/quorate"]["spec"]["ingress"][1];
    assert_eq!(clients["ports"], serde_json::json!([{ "port": "client" }, { "port": "redis" }]));
    let label = serde_json::json!({ "quorate-client": "true" });
    let [near, far] = &clients["from"].as_array().unwrap()[..] else { panic!("{clients}") };
    assert_eq!((&near["podSelector"]["matchLabels"], &near["namespaceSelector"]), (&label, &Value::Null));
    assert_eq!((&far["podSelector"]["matchLabels"], &far["namespaceSelector"]["matchLabels"]), (&label, &label));
    assert!(read("docs/guides/packaging.md").contains("`quorate-client: \"true\"`"), "the page names another label");
}

// -- A fleet on Kubernetes ---------------------------------------------------------------------------------------------

const FLEET: &str = "packaging/kubernetes-fleet";
const FLEET_SERVICE: &str = "examples/regional_tier.rs";

/// Returns the entry with the given name from a list, such as a container's variables or ports.
fn entry<'a>(list: &'a Value, name: &str) -> &'a Value {
    list.as_array().unwrap().iter().find(|entry| entry["name"] == name).unwrap_or_else(|| panic!("no {name} in {list}"))
}

#[test]
fn fleet_seed_lists_every_pod_at_its_peer_address() {
    let objects = objects_in(FLEET);
    let template = &objects["Deployment/regional-tier"]["spec"]["template"];
    let container = &template["spec"]["containers"][0];
    let value_of = |name| entry(&container["env"], name)["value"].as_str().unwrap();
    let port_of = |name| &entry(&container["ports"], name)["containerPort"];

    let (seed, seed_port) = value_of("TIER_SEEDS").split_once(':').unwrap();
    let peers = &objects[&format!("Service/{seed}")]["spec"];
    assert_eq!(peers["clusterIP"], "None");
    assert_eq!(peers["publishNotReadyAddresses"], true);
    assert_eq!(seed_port, port_of("peer").to_string(), "a headless service does not map ports");
    assert_eq!(value_of("TIER_PEER"), format!("$(POD_IP):{seed_port}"));
    assert_eq!(port_of("http"), port(value_of("TIER_HTTP")));
    assert_eq!(entry(&container["env"], "TIER_ZONE")["valueFrom"]["fieldRef"]["fieldPath"], "spec.nodeName");
    // Kubernetes expands $(POD_IP) only in entries after its definition.
    assert_eq!(container["env"][0]["name"], "POD_IP");
    assert_eq!(container["env"][0]["valueFrom"]["fieldRef"]["fieldPath"], "status.podIP");

    for (object, selector) in [
        ("Deployment/regional-tier", "/spec/selector/matchLabels"),
        ("Service/regional-tier", "/spec/selector"),
        ("Service/regional-tier-peers", "/spec/selector"),
        ("PodDisruptionBudget/regional-tier", "/spec/selector/matchLabels"),
        ("NetworkPolicy/regional-tier", "/spec/podSelector/matchLabels"),
        ("NetworkPolicy/regional-tier", "/spec/ingress/0/from/0/podSelector/matchLabels"),
    ] {
        assert_eq!(objects[object].pointer(selector), Some(&template["metadata"]["labels"]), "{object}");
    }
}

#[test]
fn fleet_deployment_matches_the_example_and_leaves_time_for_the_hand_over() {
    let objects = objects_in(FLEET);
    let source = read(FLEET_SERVICE);
    let deployment = &objects["Deployment/regional-tier"]["spec"];
    let pod = &deployment["template"]["spec"];
    let container = &pod["containers"][0];
    for variable in &container["env"].as_array().unwrap()[1..] {
        let name = &variable["name"];
        assert!(source.contains(&format!("env::var({name})")), "{FLEET_SERVICE} does not read {name}");
    }
    for (probe, path) in [("livenessProbe", "/livez"), ("readinessProbe", "/readyz")] {
        assert_eq!(container[probe]["httpGet"], serde_json::json!({"path": path, "port": "http"}));
        assert!(source.contains(&format!(".route({path:?}")), "{FLEET_SERVICE} does not serve {path}");
    }
    assert!(deployment["replicas"].as_u64().unwrap() >= 3, "a new fleet waits for three instances");
    assert_eq!(deployment["strategy"]["rollingUpdate"], serde_json::json!({"maxSurge": 1, "maxUnavailable": 0}));

    let pause: u64 = container["lifecycle"]["preStop"]["exec"]["command"][1].as_str().unwrap().parse().unwrap();
    let (_, drain) = source.split_once("const DRAIN_TIMEOUT: Duration = Duration::from_secs(").unwrap();
    let drain: u64 = drain.split_once(')').unwrap().0.parse().unwrap();
    assert!(pod["terminationGracePeriodSeconds"].as_u64().unwrap() > pause + drain + shutdown_seconds());
}

// -- systemd and Debian --------------------------------------------------------------------------------------------------

const UNIT: &str = "packaging/systemd/quorate.service";

/// Parses the systemd unit into values keyed by `Section.Key`.
fn unit() -> BTreeMap<String, Vec<String>> {
    let mut section = String::new();
    let mut found = BTreeMap::<String, Vec<String>>::new();
    for line in read(UNIT).lines().filter(|line| !line.is_empty() && !line.starts_with('#')) {
        if let Some(name) = line.strip_prefix('[') {
            section = name.trim_end_matches(']').to_owned();
        } else {
            let (key, value) = line.split_once('=').unwrap_or_else(|| panic!("{line}"));
            found.entry(format!("{section}.{key}")).or_default().push(value.to_owned());
        }
    }
    found
}

#[test]
fn systemd_unit_matches_the_server() {
    let unit = unit();
    let one = |key: &str| unit.get(key).unwrap_or_else(|| panic!("no {key}"))[0].as_str();
    assert!(seconds(one("Service.TimeoutStopSec")) > shutdown_seconds());
    let dir = tempfile::tempdir().unwrap();
    std::fs::write(dir.path().join("invalid.toml"), "[node").unwrap();
    let server = tool(env!("CARGO_BIN_EXE_quorate"), &["server", "--config", "invalid.toml"], dir.path()).unwrap();
    assert_eq!(
        one("Service.RestartPreventExitStatus"),
        server.status.code().unwrap().to_string(),
        "a restart cannot fix an invalid configuration"
    );
    let state = format!("/var/lib/{}", one("Service.StateDirectory"));
    assert_eq!(unit["Service.Environment"].len(), 1, "other variables would override the configuration file");
    let membership = format!("/var/lib/{}/membership", unit["Service.StateDirectory"][1]);
    assert_eq!(one("Service.Environment"), format!("QUORATE_NODE__MEMBERSHIP__FILE={membership}"));
    assert!(!membership.starts_with(&format!("{state}/")), "the file must outlast the data disk");
    assert_variables_exist(&read(UNIT), UNIT);
    assert!(all_ports().iter().all(|port| *port >= 1024), "the service has no capability to bind a lower port");
    // The boot ID is read from /proc/sys. Hiding it would make a machine crash look like a process crash.
    assert_ne!(unit.get("Service.ProcSubset").map(|values| values[0].as_str()), Some("pid"));
    let config: toml::Table = toml::from_str(&read("packaging/debian/quorate.toml")).unwrap();
    assert_eq!(config["node"]["data_dir"].as_str(), Some(state.as_str()));
}

#[test]
fn systemd_rates_the_unit_as_sandboxed() {
    // systemd rates exposure from 0 to 100. The threshold leaves a margin for its other versions.
    let args = ["security", "--offline=true", "--threshold=20", UNIT];
    let Some(output) = tool("systemd-analyze", &args, &root()) else { return };
    assert!(output.status.success(), "{}", output_text(&output));
}

#[test]
fn systemd_accepts_the_unit() {
    let dir = tempfile::tempdir().unwrap();
    // systemd-analyze checks that the executable exists.
    let units = [
        "./quorate.service",
        "./quorate-backup.service",
        "./quorate-backup.timer",
        "./quorate-follow.service",
        "./quorate-follow@.service",
    ];
    for unit in units {
        let text =
            read(&format!("packaging/systemd/{unit}")).replace("/usr/bin/quorate", env!("CARGO_BIN_EXE_quorate"));
        std::fs::write(dir.path().join(unit), text).unwrap();
    }
    if let Some(output) = tool("systemd-analyze", &[&["verify"][..], &units].concat(), dir.path()) {
        assert!(output.status.success(), "{}", output_text(&output));
    }
}

#[test]
fn debian_package_contains_the_files_the_unit_needs() {
    assert_settings_exist("packaging/debian/quorate.toml");
    for script in ["postinst", "prerm", "postrm"] {
        let path = format!("packaging/debian/{script}");
        assert!(read(&path).starts_with("#!/bin/sh\n# "), "{path}");
        let checked = tool("sh", &["-n", &path], &root()).unwrap();
        assert!(checked.status.success(), "{path}: {}", output_text(&checked));
    }
    let dir = tempfile::tempdir().unwrap();
    let output = dir.path().to_str().unwrap();
    if tool("dpkg-deb", &["--version"], Path::new("/")).is_none() {
        return;
    }
    // Compressing the binary would take a minute.
    let command = [
        "DPKG_DEB_COMPRESSOR_TYPE=none",
        "bash",
        "scripts/build",
        "deb",
        "--binary",
        env!("CARGO_BIN_EXE_quorate"),
        "--output",
        output,
    ];
    let made = tool("env", &command, &root()).unwrap();
    assert!(made.status.success(), "{}", output_text(&made));
    let package = String::from_utf8(made.stdout).unwrap().trim().to_owned();
    assert!(package.contains(&format!("quorate_{}_", env!("CARGO_PKG_VERSION"))), "{package}");
    let stored = output_text(&tool("dpkg-deb", &["--contents", &package], &root()).unwrap());
    let unit = unit();
    let mut started = unit["Service.ExecStart"][0].split_whitespace();
    let program = started.next().unwrap();
    for path in [program, started.next_back().unwrap(), "/usr/lib/systemd/system/quorate.service"] {
        assert!(stored.contains(&format!(" .{path}\n")), "{path} is not in\n{stored}");
    }
    for path in ["man/man1/quorate.1.gz", "man/man1/quorate-put.1.gz", "bash-completion/completions/quorate"] {
        assert!(stored.contains(&format!(" ./usr/share/{path}\n")), "{path} is not in\n{stored}");
    }
    for name in ["copyright", "third-party-notices.txt", "docs/guides/deploy.md"] {
        assert!(stored.contains(&format!(" ./usr/share/doc/quorate/{name}\n")), "{name} is not in\n{stored}");
    }
    assert!(stored.lines().all(|line| line.contains(" root/root ")), "{stored}");
    let control = output_text(&tool("dpkg-deb", &["--field", &package], &root()).unwrap());
    // The unit reloads with /bin/kill, and HTTPS origins need the system's certificates.
    assert!(control.contains("Depends: adduser, ca-certificates, procps, libc6 (>= 2."), "{control}");
    let kept = output_text(&tool("dpkg-deb", &["--ctrl-tarfile", &package], &root()).unwrap());
    assert!(
        kept.contains("/etc/quorate/quorate.toml"),
        "the configuration must be a conffile, or upgrades overwrite it"
    );
}

/// Every operator edits this file. If the package's copy changes too, dpkg asks which to keep, and an unattended upgrade fails.
#[test]
fn debian_configuration_is_that_of_the_last_release() {
    assert_eq!(crc32fast::hash(read("packaging/debian/quorate.toml").as_bytes()), 0x22bd_4703);
}

// -- Licence notices --------------------------------------------------------------------------------------------------

const COPYRIGHT: &str = "packaging/debian/copyright";
const NOTICES: &str = "packaging/third-party-notices.txt";

#[test]
fn third_party_notices_match_the_dependencies() {
    let output = tool("env", &["CARGO_NET_OFFLINE=true", "bash", "scripts/build", "notices"], &root()).unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let notices = read(NOTICES);
    assert!(output.stdout == notices.as_bytes(), "{NOTICES} is out of date; run: scripts/build notices > {NOTICES}");
    for holder in ["Lua.org, PUC-Rio", "The LevelDB Authors", "Yann Collet", "Daan Leijen", "Jason Miller", "GeoNames"]
    {
        assert!(notices.contains(holder), "{NOTICES} omits {holder}");
    }
}

#[test]
fn debian_copyright_covers_bundled_code_and_has_its_licence_texts() {
    let copyright = read(COPYRIGHT);
    let notices = read(NOTICES);
    let paths: Vec<&str> =
        copyright.lines().filter_map(|line| line.strip_prefix("Files: ")).flat_map(str::split_whitespace).collect();
    for file in files("console/vendor", ".js") {
        assert!(paths.contains(&file.as_str()), "{COPYRIGHT} omits {file}");
    }
    // The notices list every linked crate as "name: licence". linux-raw-sys has only Rust declarations.
    let crates = notices.lines().filter_map(|line| Some(line.split_once(": ")?.0));
    let native: Vec<&str> = crates.filter(|name| name.ends_with("-sys") && *name != "linux-raw-sys").collect();
    assert!(native.contains(&"mlua-sys"), "{native:?}");
    for name in native {
        let directory = format!("vendor/{}/", if name == "mlua-sys" { "lua-src" } else { name });
        assert!(paths.iter().any(|path| path.starts_with(&directory)), "{COPYRIGHT} omits the library in {name}");
    }
    assert!(copyright.contains("Lua.org, PUC-Rio\nLicense: MIT\n"));
    for licence in
        copyright.lines().filter_map(|line| line.strip_prefix("License: ")).flat_map(|all| all.split(" and "))
    {
        // A licence's text follows its name as indented lines.
        assert!(copyright.contains(&format!("\nLicense: {licence}\n ")), "{COPYRIGHT} has no text for {licence}");
    }
}
