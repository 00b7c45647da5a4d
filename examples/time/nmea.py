"""Prints a GPS receiver's NMEA sentences for the next hour, for gpsfake to replay."""

import functools, operator, time

start = int(time.time()) + 1
# gpsfake waits for one period before the first sentence.
for second in range(start + 1, start + 3601):
    body = time.strftime("GPRMC,%H%M%S.00,A,5230.000,N,01324.000,E,0.0,0.0,%d%m%y,,,A", time.gmtime(second))
    print(f"${body}*{functools.reduce(operator.xor, body.encode()):02X}", end="\r\n")
time.sleep(max(0, start - time.time()))
