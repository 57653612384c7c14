// SPDX-License-Identifier: Apache-2.0

package ctl

import (
	"context"
	"fmt"

	"github.com/urfave/cli/v2"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
)

func alarmCommand() *cli.Command {
	return &cli.Command{
		Name:  "alarm",
		Usage: "List and disarm alarms",
		Description: `NOSPACE means that a disk or quota is full, and clears itself once there is space
again. CORRUPT means that the data of the members differs.

Example:
  cleatctl alarm list
  cleatctl alarm disarm`,
		Subcommands: []*cli.Command{
			{
				Name:  "list",
				Usage: "List alarms",
				Description: `Example:
  cleatctl alarm list`,
				Action: sessionAction(keyFormats, chooseDialer, alarmList),
			},
			{
				Name:  "disarm",
				Usage: "Disarm all alarms",
				Description: `Prints the disarmed alarms. A member whose disk is still full keeps its alarm.

Example:
  cleatctl alarm disarm`,
				Action: sessionAction(keyFormats, chooseDialer, alarmDisarm),
			},
		},
	}
}

func alarmList(ctx context.Context, s *session) error {
	reply, err := s.AlarmList(ctx)
	if err != nil {
		return fmt.Errorf("list the alarms: %w", err)
	}
	return s.out.print(alarmAnswer((*pb.AlarmResponse)(reply)))
}

func alarmDisarm(ctx context.Context, s *session) error {
	reply, err := s.AlarmDisarm(ctx, &clientv3.AlarmMember{}) // all alarms of all members
	if err != nil {
		return fmt.Errorf("disarm the alarms: %w", err)
	}
	return s.out.print(alarmAnswer((*pb.AlarmResponse)(reply)))
}

func alarmAnswer(r *pb.AlarmResponse) printable {
	return printable{
		message: r,
		simple: func(p *printer) {
			for _, each := range r.GetAlarms() {
				p.linef("memberID:%d alarm:%s", each.GetMemberID(), each.GetAlarm())
			}
		},
		fields: func(p *printer) {
			p.header(r.GetHeader())
			for _, each := range r.GetAlarms() {
				p.linef(`"MemberID" : %s`, p.id(each.GetMemberID()))
				p.linef(`"AlarmType" : %s`, each.GetAlarm())
				p.linef("")
			}
		},
	}
}
