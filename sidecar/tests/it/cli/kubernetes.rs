//! The manifest for Kubernetes in `docs`, checked against the program, the API of Kubernetes, and
//! the names that certificates need.

use std::collections::BTreeMap;
use std::fs;
use std::process::Command;
use std::time::Duration;

use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::api::core::v1::{ConfigMap, Container, PodSpec, Service};
use k8s_openapi::api::policy::v1::PodDisruptionBudget;
use rcgen::{CertificateParams, Issuer, KeyPair, SanType};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::Value;
use tempfile::TempDir;
use tidings::Identity;
use tidings::config::{Net, SystemNet};
use tidings::identity::{Authority, Validity};

use super::process::{Node, own_ip, path, text, tidings};

const MANIFEST: &str = include_str!("../../../../docs/operations/kubernetes.yaml");
const LAST_HAND_OVER: Duration = Duration::from_secs(20);
const POD: &str = "tidings-1";

fn document(kind: &str, name: &str) -> Value {
    let documents = serde_norway::Deserializer::from_str(MANIFEST);
    let mut documents = documents.map(|document| Value::deserialize(document).unwrap());
    let found = documents.find(|it| it["kind"] == kind && it["metadata"]["name"] == name);
    found.unwrap_or_else(|| panic!("there is no {kind} {name}"))
}

/// Returns an object of the manifest. Fails if the API does not know one of its fields.
fn object<T: DeserializeOwned + serde::Serialize>(kind: &str, name: &str) -> T {
    let document = document(kind, name);
    let object: T = serde_json::from_value(document.clone()).unwrap();
    // Unknown fields are ignored, so they are missing here.
    assert_eq!(serde_json::to_value(&object).unwrap(), document);
    object
}

fn pod() -> PodSpec {
    let set: StatefulSet = object("StatefulSet", "tidings");
    set.spec.unwrap().template.spec.unwrap()
}

fn container() -> Container {
    pod().containers.remove(0)
}

/// The files of a pod, at other places than in its container.
struct Pod {
    directory: TempDir,
    /// The directory of each volume, by its path in the container.
    mounts: BTreeMap<String, String>,
}

impl Pod {
    fn create() -> Self {
        let directory = tempfile::tempdir().unwrap();
        let mounts = container().volume_mounts.unwrap().into_iter();
        let mounts = mounts.map(|mount| (mount.mount_path, path(&directory, &mount.name)));
        let pod = Self {
            mounts: mounts.collect(),
            directory,
        };
        pod.mounts
            .values()
            .for_each(|at| fs::create_dir(at).unwrap());
        let settings: ConfigMap = object("ConfigMap", "tidings");
        for (file, text) in settings.data.unwrap() {
            let file = pod.directory.path().join("settings").join(file);
            fs::write(file, pod.relocate(&text)).unwrap();
        }
        pod.certify();
        pod
    }

    /// Returns the text with the places of the volumes here.
    fn relocate(&self, text: &str) -> String {
        let replace = |text: String, (from, to): (&String, &String)| text.replace(from, to);
        self.mounts.iter().fold(text.to_owned(), replace)
    }

    /// Issues the certificate that the manifest asks for, as cert-manager does.
    fn certify(&self) {
        let volumes = pod().volumes.unwrap().into_iter();
        let csi = volumes.filter_map(|volume| volume.csi).next().unwrap();
        let attributes = csi.volume_attributes.unwrap();
        let attribute = |name: &str| {
            let value = &attributes[&format!("csi.cert-manager.io/{name}")];
            value.replace("${POD_NAME}", POD)
        };
        let issuer = document("Issuer", &attribute("issuer-name"));
        assert_eq!(issuer["spec"]["ca"]["secretName"], "tidings-ca");

        let validity = Validity::starting(SystemNet.unix_time(), Duration::from_secs(3600));
        let authority = Authority::create(&"tidings".parse().unwrap(), validity.unwrap()).unwrap();
        let ca = authority.certificate_pem();
        let ca_key = KeyPair::from_pem(&authority.key_pem()).unwrap();
        let names = attribute("dns-names");
        let names: Vec<_> = names.split(',').map(str::to_owned).collect();
        let mut params = CertificateParams::new(names).unwrap();
        let uri = attribute("uri-sans").try_into().unwrap();
        params.subject_alt_names.push(SanType::URI(uri));
        let key = KeyPair::generate().unwrap();
        let issuer = Issuer::from_ca_cert_pem(ca, ca_key).unwrap();
        let certificate = params.signed_by(&key, &issuer).unwrap();
        let directory = self.directory.path().join("certificates");
        for (file, text) in [
            ("ca-file", ca),
            ("certificate-file", &certificate.pem()),
            ("privatekey-file", &key.serialize_pem()),
        ] {
            fs::write(directory.join(attribute(file)), text).unwrap();
        }
    }

    /// Returns the settings with which the container's node runs.
    fn settings(&self) -> toml::Table {
        let container = container();
        assert_eq!(container.command.unwrap(), ["tidings"]);
        let mut arguments = container.args.unwrap();
        assert_eq!(arguments.remove(0), "run");
        let mut command = tidings(&["config", "check"]);
        command.args(arguments.iter().map(|argument| self.relocate(argument)));
        for variable in container.env.unwrap_or_default() {
            command.env(variable.name, self.relocate(&variable.value.unwrap()));
        }
        let output = command.output().unwrap();
        assert_eq!(text(&output.stderr), "", "the program knows every setting");
        text(&output.stdout).parse().unwrap()
    }
}

#[test]
fn node_in_kubernetes_has_known_settings_and_the_name_of_its_pod() {
    let pod = Pod::create();
    let settings = pod.settings();
    let certificates = settings["tls_dir"].as_str().unwrap();
    let identity = Identity::load(certificates.as_ref()).unwrap();
    assert_eq!(identity.name().as_str(), POD);

    let time =
        |value: &toml::Value| tidings::config::parse_duration(value.as_str().unwrap()).unwrap();
    let gateway = &settings["gateway"];
    let leaving = time(&gateway["lame_duck_grace"])
        + time(&gateway["lame_duck_duration"])
        + 2 * time(&settings["drain"])
        + LAST_HAND_OVER;
    let grace = self::pod().termination_grace_period_seconds.unwrap();
    assert!(leaving < Duration::from_secs(grace.try_into().unwrap()));
}

#[test]
fn nodes_in_kubernetes_find_each_other_before_they_are_ready() {
    let set: StatefulSet = object("StatefulSet", "tidings");
    let set = set.spec.unwrap();
    let name = set.service_name.unwrap();
    let service: Service = object("Service", &name);
    let service = service.spec.unwrap();
    assert_eq!(service.cluster_ip.unwrap(), "None");
    assert_eq!(service.publish_not_ready_addresses, Some(true));
    assert_eq!(service.selector, set.template.metadata.unwrap().labels);
    let port = service.ports.unwrap()[0].port;
    let seeds = &Pod::create().settings()["seeds"];
    assert_eq!(
        seeds.as_array().unwrap(),
        &[format!("{name}:{port}").into()]
    );
}

#[test]
fn pods_keep_their_jobs_on_a_writable_claim_and_are_evicted_one_at_a_time() {
    let set: StatefulSet = object("StatefulSet", "tidings");
    let set = set.spec.unwrap();
    let claim = set.volume_claim_templates.unwrap().remove(0);
    let files = Pod::create();
    let volume = path(&files.directory, &claim.metadata.name.unwrap());
    assert!(
        files.settings()["data_dir"]
            .as_str()
            .unwrap()
            .starts_with(&volume)
    );
    let security = pod().security_context.unwrap();
    assert_eq!(security.fs_group, security.run_as_group);

    let budget: PodDisruptionBudget = object("PodDisruptionBudget", "tidings");
    assert_eq!(budget.spec.unwrap().selector, Some(set.selector));
}

#[test]
fn no_two_pods_share_a_machine() {
    let set: StatefulSet = object("StatefulSet", "tidings");
    let rules = pod().affinity.unwrap().pod_anti_affinity.unwrap();
    let required = rules.required_during_scheduling_ignored_during_execution;
    let rule = required.unwrap().remove(0);
    assert_eq!(rule.topology_key, "kubernetes.io/hostname");
    assert_eq!(rule.label_selector, Some(set.spec.unwrap().selector));
}

#[test]
fn commands_in_a_pod_find_its_node_without_flags() {
    let pod = Pod::create();
    let in_pod = |mut command: Command| {
        for variable in container().env.unwrap() {
            command.env(variable.name, pod.relocate(&variable.value.unwrap()));
        }
        command
    };
    let seed = format!("{}:7946", own_ip());
    let _node = Node::start_as(in_pod, &["--listen=127.0.0.1:0", "--seed", &seed]);
    for command in [&["reload"][..], &["backup", "-"]] {
        let output = in_pod(tidings(command)).output().unwrap();
        assert!(output.status.success(), "{}", text(&output.stderr));
    }
}

#[tokio::test]
async fn kubernetes_asks_and_stops_nodes_in_ways_that_they_know() {
    let node = Node::start(&[]);
    let container = container();
    let probes = [container.readiness_probe, container.liveness_probe];
    for probe in probes {
        let path = probe.unwrap().http_get.unwrap().path.unwrap();
        let answer = crate::http_get(format!("http://{}{path}", node.http))
            .await
            .unwrap();
        assert_eq!(answer.status(), 200, "{path}");
    }
    let hook = container.lifecycle.unwrap().pre_stop.unwrap();
    let command = hook.exec.unwrap().command.unwrap();
    assert_eq!(command[0], "tidings");
    let mut known = tidings(&[]);
    // Prints the help text only if all flags before it are known.
    let output = known.args(&command[1..]).arg("--help").output().unwrap();
    assert!(output.status.success(), "{}", text(&output.stderr));
}
