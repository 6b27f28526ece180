"""Functions that must have the same result in a machine as in an ordinary Python.

As a program, this prints a line for each: its name and its result.
"""

import importlib
import importlib.metadata
import logging
from datetime import datetime, timedelta, timezone
from zoneinfo import ZoneInfo, available_timezones

import attrs
import dateutil.parser
import jinja2
import pydantic
import yaml

logging.getLogger(__name__).warning("logging reads the clock at import")
CHECKS = []


def check(function):
    CHECKS.append(function)
    return function


@check
def strftime():
    moment = datetime(2026, 3, 7, 15, 4, 5, tzinfo=timezone.utc)
    patterns = ["x %l:%M", "%P %^b %#p", "100%", "%-d %_m %e %k %10A %3Y", "%c %F %r %z %Z", "%q é%%", "%Ey %Od %j %V"]
    return [moment.strftime(pattern) for pattern in patterns]


def late(name):
    """Imports a module in a way that the build cannot see."""
    return importlib.import_module(name)


@check
def time_zones():
    moment = datetime(2024, 3, 31, 0, 30, tzinfo=timezone.utc)
    zones = [ZoneInfo(name) for name in ("Europe/Berlin", "America/Sao_Paulo", "Asia/Kathmandu")]
    times = [moment, moment + timedelta(hours=1), moment.replace(year=2090)]
    return [time.astimezone(zone).isoformat() for zone in zones for time in times]


@check
def zone_names():
    return "Pacific/Chatham" in available_timezones()


@check
def strptime():
    return datetime.strptime("29 Feb 2024 13:05 +0100", "%d %b %Y %H:%M %z").isoformat()


@check
def codecs():
    names = ("utf-8-sig", "utf-16", "cp1252", "iso8859-15", "idna", "punycode", "unicode_escape", "gb18030")
    return [b"\xef\xbb\xbfa".decode("utf-8-sig"), *("bücher".encode(name) for name in names)]


@check
def imports_in_functions():
    import fractions
    from decimal import Decimal

    from plugins import known

    return str(fractions.Fraction(6, 8)), str(Decimal(1) / 7), known.NAME


@check
def computed_imports():
    return late("plugins.computed").NAME, late("statistics").median([3, 1, 2]), late("textwrap").wrap("a b", 1)


@check
def digests():
    hashlib, uuid = late("hashlib"), late("uuid")
    digests = [hashlib.new(name, b"a").hexdigest() for name in ("md5", "sha256", "sha3_256", "blake2b")]
    return digests, late("hmac").digest(b"k", b"a", "sha256"), str(uuid.uuid5(uuid.NAMESPACE_DNS, "a"))


@check
def formats():
    return [
        list(late("csv").reader(['a,"b,c"'])),
        late("tomllib").loads("a = 1"),
        late("xml.etree.ElementTree").fromstring("<a b='c'/>").attrib,
        late("gzip").decompress(late("gzip").compress(b"a")),
        late("pickle").loads(late("pickle").dumps(timedelta(1))),
        late("urllib.parse").urlsplit("a://b/c?d").query,
        late("ipaddress").ip_network("10.0.0.0/30").num_addresses,
        late("unicodedata").name("ü"),
        late("html").unescape("&uuml;"),
        late("re").sub(r"(?i)\bü", "u", "Über"),
    ]


@check
def built_in_functions():
    functions = [late("time").monotonic, late("os").urandom, open]
    pickle = late("pickle")
    return late("copy").deepcopy(functions) == pickle.loads(pickle.dumps(functions)) == functions


@check
def email():
    return late("email").message_from_string("Subject: a\n\nb")["subject"]


@check
def package_data():
    folder = late("importlib.resources").files("plugins")
    names = [each.name for each in late("pkgutil").iter_modules(late("plugins").__path__)]
    return (folder / "words.txt").read_text("utf-8"), late("pkgutil").get_data("plugins", "words.txt"), names


@check
def versions():
    return importlib.metadata.version("sortedcontainers"), attrs.__version__


@check
def with_attrs():
    point = attrs.make_class("Point", ["x", "y"], frozen=True)
    return attrs.asdict(attrs.evolve(point(1, 2), y=3))


@check
def with_dateutil():
    from dateutil import relativedelta, tz

    moment = dateutil.parser.parse("31 Jan 2024 3pm").replace(tzinfo=tz.gettz("America/New_York"))
    return (moment + relativedelta.relativedelta(months=3)).isoformat()


@check
def with_jinja():
    return jinja2.Environment(autoescape=True).from_string("{{ a | upper | wordwrap }}").render(a="<b>")


@check
def with_packaging():
    from packaging.specifiers import SpecifierSet

    return list(SpecifierSet("~=1.4").filter(["1.3", "1.10", "2.0"]))


class Order(pydantic.BaseModel):
    amount: pydantic.PositiveInt


@check
def with_pydantic():
    try:
        Order(amount=0)
    except pydantic.ValidationError as error:
        return Order(amount="3").json(), error.errors()


@check
def with_sortedcontainers():
    from sortedcontainers import SortedDict

    return list(SortedDict(b=1, c=2, a=3).irange("b"))


@check
def with_yaml():
    return yaml.safe_dump(yaml.safe_load("a: [1, 2024-02-29]"))


if __name__ == "__main__":
    for function in CHECKS:
        print(function.__name__, ascii(function()))
