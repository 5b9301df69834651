"""Commands that prepare a situation, or provoke a message."""

import shlex

from tests.support.nodes.cluster import wait

QUICK = "--update-monitor=1ms --rollback-monitor=1ms"


def ctl(node, command, *, fails=False):
    """Run swarmctl, and return all of its output."""
    result = node.ctl(*shlex.split(command))
    assert bool(result.returncode) == fails, result.stdout + result.stderr
    return result.stdout + result.stderr


def refusal(node, command):
    return ctl(node, command, fails=True)


def swarmd(node, command, *, fails=False):
    result = node.swarmd(*shlex.split(command))
    assert bool(result.returncode) == fails, result.stdout + result.stderr
    return result.stdout + result.stderr


def create(node, name, flags="", script="exec sleep 1000"):
    command = f"service create --name={name} {QUICK} {flags} host sh -c {shlex.quote(script)}"
    return ctl(node, command)


def wait_replicas(node, name, expected):
    listing = "service ls --format '{{.Name}} {{.Replicas}}'"
    wait(lambda: f"\n{name} {expected}" in f"\n{ctl(node, listing)}", f"{name} at {expected}")


def wait_output(node, command, text):
    """Wait until a command prints the text, and return that output."""
    outputs = []
    wait(lambda: outputs.append(ctl(node, command)) or text in outputs[-1], text)
    return outputs[-1]


def variables(node, name):
    template = "{{json .Spec.TaskTemplate.ContainerSpec.Env}}"
    return ctl(node, f"service inspect --format '{template}' {name}").strip()
