"""What a feature costs, compared with the same work without it."""

import json
import re
import time
from functools import partial
from statistics import median

from .client import download
from .cluster import Cluster, Node
from .lab import KIB, MIB, Failure, Lab, eventually, timed
from .origin import Forge, Origin
from .report import Report


def rules_and_log(lab: Lab, report: Report) -> None:
    origin = Origin(lab, "npm", "npm", "try_files $uri /index.json =404;")
    origin.url = origin.near_url
    files = [origin.put(f"p{number}/-/p{number}-1.0.0.tgz", 4 * KIB) for number in range(500)]
    (origin.root / "index.json").write_text('{"versions": {}}')
    cluster = Cluster(lab, [origin], size=1)
    guarded = Node(lab, lab.options.program, lab.folder / "guarded", lab.port(), [*cluster.flags, "--access-log=access"])
    guarded.start()
    eventually("the node is ready", guarded.is_ready)
    # One in twenty of the requested packages has a rule for another version.
    forms = ["npm/p{}0@6.6.6", "npm/p{}-evil", "npm/p{}-evil*", "npm/@evil{}/*"]
    rules = [{"pattern": form.format(2 * number)} for number in range(2_500) for form in forms]
    (guarded.folder / "rules.json").write_text(json.dumps({"pins": [], "denied": rules}))
    guarded.ask("import", "rules.json")
    paths = ",".join(f'"/npm/{file.path}"' for file in files)
    script = f"paths = {{{paths}}} request = function() return wrk.format(nil, paths[math.random(#paths)]) end"
    (lab.folder / "paths.lua").write_text(script)

    def seconds_per_million(node: Node) -> float:
        download(lab, [cluster.site(origin, node)], files, clients=8)
        login = f"Authorization: Bearer {cluster.token}"
        output = lab.run(["wrk", "-t1", "-c32", "-d2", "-s", "paths.lua", "-H", login, f"https://{node.address}"])
        if "Non-2xx" in output:
            raise Failure(output)
        return 1e6 / float(re.findall(r"Requests/sec: +(\S+)", output)[0])

    with report.row("a million warm hits", "10,000 deny rules and the access log") as row:
        pairs = [[seconds_per_million(node) for node in (cluster.nodes[0], guarded)] for _ in range(3 * lab.options.rounds)]
        without, seconds = sorted(pairs, key=lambda pair: pair[0] / pair[1])[len(pairs) // 2]
        report.compare(row, seconds, "without", without, aim=0.9)


def verification(lab: Lab, report: Report) -> None:
    origins = {place: [Origin(lab, f"{place}-{kind}", kind) for kind in ("files", "oci")] for place in ("near", "far")}
    for origin in origins["near"]:
        origin.url = origin.near_url
    cluster = Cluster(lab, [*origins["near"], *origins["far"]])

    def cold_seconds(origin: Origin, number: int) -> float:
        file = origin.put(f"v2/app/blobs/{number}", 200 * MIB)
        path = f"v2/app/blobs/sha256:{(file.digest or b'').hex()}"
        (origin.root / file.path).rename(origin.root / path)
        cluster.until_converged()
        url = f"{cluster.sites(origin)[0].url}/{path}"
        return timed(partial(lab.run, ["curl", "-sSf", "-o/dev/null", "--oauth2-bearer", cluster.token, url]))

    for place, pair in origins.items():
        with report.row("a cold layer of 200 MiB", f"verified, {place} origin") as row:
            rounds = [[cold_seconds(origin, number) for origin in pair] for number in range(lab.options.rounds)]
            without, seconds = map(median, zip(*rounds, strict=True))
            report.compare(row, seconds, "as a plain file", without, aim=0.9)


def refreshes(lab: Lab, report: Report) -> None:
    forge, names = Forge(lab), [f"idle-{number}" for number in range(50)]
    forge.push("first", KIB)
    for name in names:
        (forge.root / f"{name}.git").symlink_to("first.git")
    node = Cluster(lab, [forge], size=1).nodes[0]
    (node.folder / "list").write_text("\n".join(names))
    node.ask("prefetch", "list")
    node.stop()
    node.flags.append("--refresh=idle-=7s")
    node.start()
    with report.row("idle repositories", "refresh") as row:
        time.sleep(10)
        before, cpu = forge.traffic(), node.cpu_seconds()
        time.sleep(30)
        row.traffic = forge.traffic() - before
        if not row.traffic.requests:
            raise Failure("nothing was refreshed")
        row.note = f"{1e3 * (node.cpu_seconds() - cpu) / row.traffic.requests:.1f} ms of CPU time for each request"
