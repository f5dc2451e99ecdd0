"""Writes the files of the conformance scenarios in their one form, which has a line for each step.

    python3 recording.py FILE...    rewrites files in that form, for example after manual edits"""
import json
import sys


def dumps(scenario):
    """Returns a scenario as JSON, with one line for each of its members and for each element of its
    lists."""

    def line(value):
        return json.dumps(value, ensure_ascii=False)

    members = []
    for name, value in scenario.items():
        if isinstance(value, list) and value:
            members.append(" %s: [\n  %s\n ]" % (line(name), ",\n  ".join(map(line, value))))
        else:
            members.append(" %s: %s" % (line(name), line(value)))
    return "{\n%s\n}\n" % ",\n".join(members)


def save(path, scenario):
    with open(path, "w", encoding="utf-8") as file:
        file.write(dumps(scenario))


def main():
    for path in sys.argv[1:]:
        with open(path, encoding="utf-8") as file:
            scenario = json.load(file)
        save(path, scenario)


if __name__ == "__main__":
    main()
