"""SQL92 expressions for `java_differential.py`; the same messages are pulled with each of them."""

from java_requests import GROUP, TOPIC, Case, Request, heartbeat, pull_fields, short_fields, subscription

PROPERTIES = [
    "a\x013\x02b\x01x\x02",
    "a\x0104\x02b\x01''tag''\x02",
    "a\x012.5\x02b\x01axb\x02flag\x01true\x02",
    "a\x01word\x02flag\x01yes\x02",
    "b\x01\x02flag\x01FALSE\x02",
    "a\x016000000000\x02b\x01 2.5 \x02",
]
MESSAGES = [Request(310, short_fields(properties=text), b"sql") for text in PROPERTIES]
SHOWN = Request(30, {"topic": "$T", "queueId": 0}, until=("offset", str(len(PROPERTIES))))
WORLD = [TOPIC, GROUP, *MESSAGES, SHOWN]

EXPRESSIONS = """
a = 3
a > 3
a = 3.0
a > 2.0
a > 2
a > 5000000000
a = 4 or b = 'x'
b = 'x' or a = 4
a between 2 and 10
a not between 2 and 10
a between 2.0 and 10.0
a in ('3', '04')
a not in ('3')
a is null
a is not null
b = '''''tag'''''
b contains 'x'
b not contains 'x'
b startswith 'ax'
b endswith 'xb'
b contains ''
b not contains ''
flag = TRUE
flag = FALSE
TRUE = flag
NOT flag
NOT (flag = TRUE)
NOT a = 3
a <> 'x'
'x' <> a
c = d
c <> d
-a > 5
a > -5
+a > 2.0
a
TRUE
NULL
FALSE
(a > 3) = TRUE
a > b
b > 2.0
TAGS is null
UNIQ_KEY is not null
3 < a
a = '3'
A = 3
a>=3 AND a<=4
a > 3 /* c */ -- d
a = 3l
a > 1e0
a > .5
a > 5.
a = 3 AND
a = 03
a > 0.0
a > '5'
a > TRUE
a = NULL
3 in ('3')
a in (3)
a == 3
a != 3
a LIKE 'x'
a.b = 1
x-y = 1
3
'x'
a > 3 > 2
a between 10 and 2
a contains b
a and between 1 and 2
a > 100000000000000000000
(a = 3
a = 3)
a not 3
a is 3
a = 'x
a in ()
a is null is null
not not (a = 3)
a = 3 = TRUE
a between 'b' and 'c'
a > 3 or b contains 'x' and not flag = TRUE
a = -3
a > 2147483647
a > 2147483648
$a_1 is null
a=3 Or b='x'
a is null or TRUE
NULL or a = 3
NULL and a = 3
'x' = 'x'
3 = 3
3 > 2
'x' contains 'x'
TRUE = FALSE
TRUE <> FALSE
TRUE = 3
a = b
3 between 2 and 4
a is null = TRUE
a = (b is null)
contains contains 'x'
a > --5
a > - 5
a not in ('3') and a is not null
"""


def properties(text):
    """Encodes properties given as `a=1;b=2`."""
    return "".join(pair.replace("=", "\x01", 1) + "\x02" for pair in text.split(";"))


# The messages of RocketMQ's own filter tests, and some more; the unit tests of RaftMQ use the same.
VECTOR_MESSAGES = """
a=3;b=5;c=6;d=1
a=4;b=5;c=6;d=1
a=4;b=4;c=3;d=10
a=3;b=3;c=axbdc
a=8
a=2;b=2
a=10;b=20
a=20;b=10
a=1
a=11
a=hello
a=true;b=false
a=false;b=true
TAGS=''tag''
a=3.1415E10
a=3.14;up=up;low=low
key=con
a=3.14;b=3.14
a=3.14;b=3.141
value=axb
value=abb
a=3.0
a=2.5
a= 2.5 
a=3000000000
a=6000000000
a=03
a=abc;b=x
a=yes
a=-3
price=4
""".strip("\n").splitlines()
VECTOR_WORLD = [
    TOPIC,
    GROUP,
    *(Request(310, short_fields(properties=properties(text)), b"sql") for text in VECTOR_MESSAGES),
    Request(30, {"topic": "$T", "queueId": 0}, until=("offset", str(len(VECTOR_MESSAGES)))),
]
VECTORS = """
a=3 and b<>4 And c>5 AND d<=4
a=3 or b<>4 Or c>5 OR d<=4
a in ('3', '4', '5')
a not in ('3', '4', '5')
a between 2 and 10
a not between 2 and 10
a between 10 and 0
a is null
a is not null and a='hello'
a=TRUE OR b=FALSE
TAGS is not null and TAGS='''''tag'''''
a > 3.1E10
a > b
a between up and low
key is not null and key between 0 and 100
a=b
value contains 'x'
value startswith 'ax'
value endswith 'xb'
value not contains 'x'
value contains ''
value not contains ''
a not in ('4','4','5') and b between 3 and 10 and c not contains 'axbc'
a = 3
a = 3.0
a > 2
a > 2.0
a > 5
a > 5000000000
a = 3 OR b = 'x'
b = 'x' OR a = 3
a <> 'x'
'x' <> a
a = b
a <> b
a = FALSE
TRUE = a
NOT a = 3
NOT (a = 3)
NOT (a contains 'x')
a > -5
-a > 5
a
a > 0
(a > 3) = TRUE
Price > 3
"""


def of_member(expression):
    """Returns a heartbeat that subscribes with an expression."""
    consumer = {
        **heartbeat()["consumerDataSet"][0],
        "subscriptionDataSet": [
            subscription(expressionType="SQL92", subString=expression, codeSet=[], tagsSet=[])
        ],
    }
    return Request(34, {}, heartbeat(consumerDataSet=[consumer]))


def asked(expression):
    """Returns a request that checks whether a subscription is valid."""
    body = {"clientId": "$C", "group": "$G", "subscriptionData": subscription(expressionType="SQL92", subString=expression)}
    return Request(46, {}, body)


def pull_of_member(offset, version):
    """Returns a pull that uses the expression of the heartbeat."""
    return Request(11, pull_fields(sysFlag=0, queueOffset=offset, expressionType="SQL92", subVersion=version))


CASES = [
    Case(
        "SQL92 and few messages",
        Request(11, pull_fields(expressionType="SQL92", subscription="b is not null", maxMsgNums=2)),
        WORLD,
        vary=False,
    ),
    *(
        Case(
            f"SQL92: {expression}",
            Request(11, pull_fields(expressionType="SQL92", subscription=expression)),
            WORLD,
            [asked(expression)],
            vary=False,
        )
        for expression in EXPRESSIONS.strip().splitlines()
    ),
    *(
        Case(
            f"SQL92 vector: {expression}",
            Request(11, pull_fields(expressionType="SQL92", subscription=expression)),
            VECTOR_WORLD,
            vary=False,
        )
        for expression in VECTORS.strip().splitlines()
    ),
    Case(
        "SQL92 of a member",
        pull_of_member(0, 1700000000000),
        [TOPIC, GROUP, of_member("a = 3"), *MESSAGES, SHOWN],
        [pull_of_member(1, 1700000000000), pull_of_member(1, 1700000000001)],
        vary=False,
    ),
    Case(
        "SQL92 of a member that is none",
        pull_of_member(0, 1700000000000),
        [TOPIC, GROUP, of_member("a ="), *MESSAGES, SHOWN],
        vary=False,
    ),
]
