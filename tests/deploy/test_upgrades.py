"""`helm upgrade`, against a stand-in for Kubernetes' API that has the chart's StatefulSet."""

import contextlib
import http.server
import json
import subprocess
import threading

import pytest
from harness.nodes import ROOT

KINDS = {"v1": ["Secret", "Service"], "apps/v1": ["StatefulSet"], "policy/v1": ["PodDisruptionBudget"]}


def discovery():
    """The pages by which Helm learns of these kinds, by their paths."""
    groups = []
    pages = {
        "/version": {"major": "1", "minor": "36", "gitVersion": "v1.36.0"},
        "/api": {"kind": "APIVersions", "versions": ["v1"]},
        "/apis": {"kind": "APIGroupList", "groups": groups},
    }
    for version, kinds in KINDS.items():
        group = version.rpartition("/")[0]
        if group:
            groups.append({"name": group, "versions": [{"groupVersion": version, "version": "v1"}]})
        resources = [{"name": f"{kind.lower()}s", "kind": kind, "namespaced": True, "verbs": ["get"]} for kind in kinds]
        path = f"/apis/{version}" if group else f"/api/{version}"
        pages[path] = {"kind": "APIResourceList", "groupVersion": version, "resources": resources}
    return pages


@contextlib.contextmanager
def kubernetes(ready_pods):
    pages = discovery()
    pages["/apis/apps/v1/namespaces/shop/statefulsets/db"] = {
        "apiVersion": "apps/v1",
        "kind": "StatefulSet",
        "spec": {"replicas": 3},
        "status": {"readyReplicas": ready_pods},
    }

    class Api(http.server.BaseHTTPRequestHandler):
        def do_GET(self):
            page = pages.get(self.path.partition("?")[0])
            self.send_response(200 if page else 404)
            self.send_header("Content-Type", "application/json")
            self.end_headers()
            self.wfile.write(json.dumps(page or {}).encode())

    with http.server.ThreadingHTTPServer(("127.0.0.1", 0), Api) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        yield f"http://127.0.0.1:{server.server_port}"
        server.shutdown()


@pytest.mark.parametrize(
    ("ready_pods", "manual_restarts", "is_refused"), [(3, False, False), (2, False, True), (2, True, False)]
)
def test_an_upgrade_stops_no_pod_while_another_is_down(tmp_path, ready_pods, manual_restarts, is_refused):
    words = ["template", "db", ROOT / "deploy" / "helm", "--is-upgrade", "--dry-run=server", "--namespace", "shop"]
    values = ["--disable-openapi-validation", "--set-json", f"manualRestarts={json.dumps(manual_restarts)}"]
    with kubernetes(ready_pods) as url:
        cluster = ["--kubeconfig", "/dev/null", "--kube-apiserver", url, "--kube-token", "static"]
        done = subprocess.run(["helm", *words, *values, *cluster], capture_output=True, text=True, cwd=tmp_path)
    assert (done.returncode != 0, "only 2 of 3 pods are ready" in done.stderr) == (is_refused, is_refused), done.stderr
