load("a.star", "a")
cluster("shop")
# file: a.star
load("b.star", "b")
a = 1
# file: b.star
load("a.star", "a")
b = 2
