"""The Helm chart, rendered by Helm, and the other deployment files. `deploy/check` validates the chart's schemas."""

import json
import shutil
import subprocess

import pytest
import yaml
from harness.nodes import ROOT, Node

DEPLOY = ROOT / "deploy"
CHART = DEPLOY / "helm"
POD_LABELS = {"app.kubernetes.io/name": "watertable", "app.kubernetes.io/instance": "db"}
# The values that version 0.4 of the chart had.
FORMER_VALUES = ["replicas", "image", "storage", "resources", "cacheMib", "existingSecret", "tlsSecret", "extraArgs"]


def helm(*words, values):
    # Without a kubeconfig, and with these commands, Helm asks no cluster.
    command = ["helm", *words, "--namespace", "shop", "--kubeconfig", "/dev/null", "--values", "-"]
    return subprocess.run(command, input=json.dumps(values), capture_output=True, text=True)


class Release:
    """What `helm install db` would make."""

    def __init__(self, chart=CHART, **values):
        done = helm("install", "db", chart, "--dry-run=client", "--output", "json", values=values)
        assert done.returncode == 0, done.stderr
        release = json.loads(done.stdout)
        self.notes = release["info"]["notes"]
        self.objects = {item["kind"]: item for item in yaml.safe_load_all(release["manifest"]) if item}
        self.template = self.objects["StatefulSet"]["spec"]["template"]
        self.pod = self.template["spec"]
        [self.container] = self.pod["containers"]
        self.arguments = self.container["args"]


@pytest.fixture(scope="module")
def default():
    return Release()


def test_pods_need_machines_of_their_own_unless_that_is_only_preferred(default):
    [rule] = default.pod["affinity"]["podAntiAffinity"]["requiredDuringSchedulingIgnoredDuringExecution"]
    assert rule == {"topologyKey": "kubernetes.io/hostname", "labelSelector": {"matchLabels": POD_LABELS}}
    assert default.template["metadata"]["labels"] == POD_LABELS

    trial = Release(antiAffinity="preferred")
    assert "affinity" not in trial.pod
    assert "Pods may share a machine" in trial.notes


def test_zones_spread_the_pods_and_are_passed_to_the_nodes(default):
    release = Release(zones=True)
    spread = {rule["topologyKey"]: rule for rule in release.pod["topologySpreadConstraints"]}
    assert spread["topology.kubernetes.io/zone"]["whenUnsatisfiable"] == "DoNotSchedule"
    assert spread["topology.kubernetes.io/zone"]["minDomains"] == 3
    [zone] = [variable for variable in release.container["env"] if variable["name"] == "ZONE"]
    assert zone["valueFrom"]["fieldRef"]["fieldPath"] == "metadata.labels['topology.kubernetes.io/zone']"
    assert "--zone=$(ZONE)" in release.arguments
    assert "--zone=$(ZONE)" not in default.arguments


def test_the_notes_say_when_there_are_no_backups(default):
    assert "THERE ARE NO BACKUPS" in default.notes
    assert "THERE ARE NO BACKUPS" in Release(extraArgs=["--archive-interval=1s"]).notes
    for values in (
        {"archive": {"location": "s3://backups/db"}},
        {"archive": {"claim": "backups"}},
        {"extraArgs": ["--archive=s3://backups/db"]},
    ):
        notes = Release(**values).notes
        assert "THERE ARE NO BACKUPS" not in notes
        assert "watertable backup enable" in notes


def test_a_claim_is_mounted_as_the_archive_beside_other_volumes():
    volume = {"name": "authority", "configMap": {"name": "authority"}}
    mount = {"name": "authority", "mountPath": "/etc/authority"}
    release = Release(tlsSecret="tls", archive={"claim": "backups"}, extraVolumes=[volume], extraVolumeMounts=[mount])
    volumes = {volume["name"]: volume for volume in release.pod["volumes"]}
    paths = {mount["name"]: mount["mountPath"] for mount in release.container["volumeMounts"]}
    assert set(paths) == {"data", *volumes} == {"data", "tls", "archive", "authority"}
    assert volumes["archive"]["persistentVolumeClaim"] == {"claimName": "backups"}
    assert f"--archive={paths['archive']}" in release.arguments


@pytest.mark.parametrize("zone", ["west-a", ""], ids=["zone", "no zone label"])
def test_a_node_starts_with_the_arguments_of_the_chart(tmp_path, program, zone):
    s3 = {"endpoint": "http://127.0.0.1:1", "region": "west", "credentials": "env"}
    archive = {"location": "s3://backups/db", "key": "env:ARCHIVE_KEY", "s3": s3}
    arguments = Release(zones=True, archive=archive).arguments
    assert {"--archive=s3://backups/db", "--archive-key=env:ARCHIVE_KEY", "--s3-region=west"} <= set(arguments)

    only_in_a_pod = ("serve", "--listen=", "--advertise=", "--data=", "--join=")
    flags = [flag.replace("$(ZONE)", zone) for flag in arguments if not flag.startswith(only_in_a_pod)]
    node = Node(program, tmp_path, *flags)
    node.variables = {"ARCHIVE_KEY": 64 * "a", "AWS_ACCESS_KEY_ID": "local", "AWS_SECRET_ACCESS_KEY": "local"}
    with node:
        command = [program, "cluster", "status", "--endpoint", node.url, "--output", "json"]
        [member] = json.loads(subprocess.run(command, capture_output=True).stdout)["nodes"]
        assert member["zone"] == zone


def test_a_service_account_is_made_or_named(default):
    assert "serviceAccountName" not in default.pod
    assert "ServiceAccount" not in default.objects

    role = {"eks.amazonaws.com/role-arn": "arn:aws:iam::000000000000:role/db"}
    made = Release(serviceAccount={"create": True, "annotations": role})
    assert made.objects["ServiceAccount"]["metadata"]["annotations"] == role
    assert made.objects["ServiceAccount"]["metadata"]["name"] == made.pod["serviceAccountName"] == "db"

    named = Release(serviceAccount={"name": "own"})
    assert named.pod["serviceAccountName"] == "own"
    assert "ServiceAccount" not in named.objects


def test_settings_of_the_pod_are_passed_on():
    tolerations = [{"key": "databases", "operator": "Exists"}]
    variable = {"name": "SSL_CERT_FILE", "value": "/etc/authority/ca.pem"}
    release = Release(
        tolerations=tolerations, nodeSelector={"disk": "fast"}, podAnnotations={"team": "shop"}, extraEnv=[variable]
    )
    assert release.pod["tolerations"] == tolerations
    assert release.pod["nodeSelector"] == {"disk": "fast"}
    assert release.template["metadata"]["annotations"] == {"team": "shop"}
    assert variable in release.container["env"]


def test_the_pods_are_scraped_with_a_key_in_the_job_that_the_alerts_expect(default):
    assert "PodMonitor" not in default.objects
    metrics = {"podMonitor": True, "keySecret": "scraper", "labels": {"release": "prometheus"}}
    monitor = Release(metrics=metrics, tlsSecret="tls").objects["PodMonitor"]
    assert monitor["metadata"]["labels"] == {**POD_LABELS, "release": "prometheus"}
    assert monitor["spec"]["selector"]["matchLabels"] == POD_LABELS
    job = POD_LABELS[monitor["spec"]["jobLabel"]]
    assert f'up{{job="{job}"}}' in (DEPLOY / "alerts.yaml").read_text()
    [endpoint] = monitor["spec"]["podMetricsEndpoints"]
    assert endpoint["basicAuth"]["password"] == {"name": "scraper", "key": "password"}
    assert endpoint["scheme"] == "https"
    assert endpoint["tlsConfig"]["serverName"] == "db.shop.svc"


@pytest.mark.parametrize(
    ("values", "message"),
    [
        ({"antiAffinity": "requierd"}, "must be required or preferred"),
        ({"archive": {"location": "s3://backups/db", "claim": "backups"}}, "set only one of"),
        ({"metrics": {"podMonitor": True}}, "needs metrics.keySecret"),
    ],
)
def test_wrong_values_are_refused(values, message):
    done = helm("template", "db", CHART, values=values)
    assert done.returncode != 0
    assert message in done.stderr


def test_an_upgrade_that_reuses_the_former_values_gets_the_defaults(tmp_path, default):
    chart = shutil.copytree(CHART, tmp_path / "chart")
    values = yaml.safe_load((CHART / "values.yaml").read_text())
    (chart / "values.yaml").write_text(json.dumps({name: values[name] for name in FORMER_VALUES}))
    upgraded = Release(chart)
    assert upgraded.template == default.template
    assert upgraded.notes == default.notes


def test_no_node_of_the_compose_file_founds_a_second_cluster_on_an_empty_volume():
    services = yaml.safe_load((DEPLOY / "compose.yaml").read_text())["services"]
    for name in "node1", "node2", "node3":
        command = services[name]["command"]
        assert f"--advertise {name}:8000" in command
        assert "--join node1:8000,node2:8000,node3:8000" in command
        assert "--bootstrap" not in command


def test_the_service_may_write_to_a_directory_for_the_archive():
    assert "\nReadWritePaths=-/var/backups/watertable\n" in (DEPLOY / "watertable.service").read_text()
