// The views of the cluster and of all machines.

import { call, metrics, nodeNames, poll } from "./api.js";
import { plot } from "./plot.js";
import {
  badge, card, code, count, div, duration, element, heading, hint, machinePath, message, notice, pagedTable,
  size, table, update, world,
} from "./widgets.js";

const PAGE_MACHINES = 50;

// These keep their samples while other views are shown.
const load = plot("Load", "Requests a second to this node");
const lag = plot("Lag", "Log entries that a node is behind");
const disk = plot("Disk", "Size of the data directory", size);

// The lag of a node's slowest replica, as in `statehouse status`.
function lagOf({ member, report }, nodes) {
  const seen = nodes.flatMap((node) => node.report?.behind ?? []).filter(({ node }) => node === member.node);
  const entries = seen.map((behind) => behind.entries).concat(report?.unapplied ?? []);
  return entries.length ? Math.max(...entries) : undefined;
}

function diskOf({ report }) {
  const parts = ["logBytes", "stateBytes", "snapshotsBytes", "modulesBytes"];
  return report?.disk && parts.reduce((sum, part) => sum + Number(report.disk[part]), 0);
}

function problemsOf({ report, failure }) {
  if (!report) return [{ fails: true, problem: failure }];
  if (report.checks?.length) return report.checks.filter((check) => check.problem);
  // Nodes of earlier releases report no checks.
  return report.halted > 0 ? [{ fails: true, problem: `halted machines: ${report.halted}` }] : [];
}

function stateOf(node) {
  const problems = problemsOf(node);
  if (!node.report) return badge("bad", "unreachable");
  if (problems.some((check) => check.fails)) return badge("bad", "failing");
  if (node.member.leaving) return badge("warning", "leaving");
  return problems.length ? badge("warning", "warning") : badge("good", "serving");
}

function machineTable() {
  const columns = ["Name", "State", "Leader", "Replicas", "World", "Module", "#Revision"];
  return pagedTable(columns, "No machines to show. Create one under Modules.", async (after) => {
    const [{ machines, more }, nameOf] =
      await Promise.all([call("Machines/List", { after, limit: PAGE_MACHINES }), nodeNames()]);
    const rows = machines.map((machine) => [
      element("a", { href: machinePath(machine.name) }, machine.name), machineState(machine),
      nameOf(machine.replica?.leader), machine.replicas.map(nameOf).sort().join(", "), world(machine.world),
      code(machine.module.slice(0, 12)), count(machine.replica?.revision),
    ]);
    return { rows, next: more && machines.at(-1).name };
  });
}

export function machineState({ replica }) {
  if (!replica) return badge("muted", "on other nodes");
  if (replica.halted) return badge("bad", "halted");
  return replica.leader ? badge("good", "running") : badge("warning", "no leader");
}

export function clusterView(signal) {
  const [summary, errors, readiness, problems] = [hint(""), notice(), notice(), notice()];
  const [machines, nodeErrors] = [machineTable(), notice()];
  const rows = table(["Name", "State", "Address", "Version", "#Up", "#Leads", "#Lag", "#Data", "#Disk free"]);
  // Hidden from users who may not monitor the cluster.
  const plots = element("div", { className: "columns", hidden: true }, load, lag, disk);
  poll(signal, errors, async () => {
    const [status] = await Promise.all([call("Nodes/Status"), machines.refresh()]);
    summary.textContent = `As seen by ${status.name}`;
    update(readiness, status.notReady ? [message("bad", `This node is not ready: ${status.notReady}`)] : []);
  });
  poll(signal, nodeErrors, async () => {
    const { nodes } = await call("Nodes/Survey");
    plots.hidden = false;
    rows.show(nodes.map((node) => {
      const { member, report } = node;
      return [
        member.name, stateOf(node), code(member.clientAddress), member.version, duration(report?.uptimeMs),
        report && `${report.leading} of ${report.groups}`, count(lagOf(node, nodes)), size(diskOf(node)),
        size(report?.disk?.freeBytes),
      ];
    }));
    update(problems, nodes.flatMap((node) => problemsOf(node).map(({ fails, problem }) =>
      message(fails ? "bad" : "warning", `${node.member.name}: ${problem}`))));
    lag.add(nodes.map((node) => [node.member.name, lagOf(node, nodes)]));
    disk.add(nodes.map((node) => [node.member.name, diskOf(node)]));
    const totals = await metrics();
    load.addCounters({ commands: totals.commands_total, queries: totals.queries_total });
  });
  return [
    div("", heading("Cluster"), summary), errors, readiness, problems, plots,
    card("Nodes", nodeErrors, rows), card("Machines", machines),
  ];
}

export function machinesView(signal) {
  const [errors, machines] = [notice(), machineTable()];
  poll(signal, errors, machines.refresh);
  return [heading("Machines"), errors, div("card", machines)];
}
